"""Forty correct classes in everyday styles. They were written from the manual, without a look at the search.

`CALLS` has each class with some calls, which prove on two replicas that the class is correct.
"""
# ruff: noqa

import bisect
import contextlib
import copy
import csv
import dataclasses
import enum
import functools
import hashlib
import heapq
import io
import itertools
import json
import logging
import operator
import random
import re
import statistics
import sys
import threading
import time
import uuid
import warnings
from collections import Counter, OrderedDict, defaultdict, deque
from dataclasses import dataclass, field
from datetime import date, datetime, timedelta, timezone
from decimal import ROUND_HALF_UP, Decimal, localcontext
from typing import NamedTuple, Optional, TypedDict

import oarlock
from oarlock import command, query

log = logging.getLogger(__name__)
CALLS = {}


def correct(*calls, **options):
    def register(cls):
        CALLS[oarlock.replicated(**options)(cls)] = calls
        return cls

    return register


class Metric:
    """Stands for a metric of prometheus_client or statsd."""

    def __init__(self):
        self.total = 0.0

    def labels(self, **labels):
        return self

    def inc(self, amount=1):
        self.total += amount

    def observe(self, amount):
        self.total += amount

    @contextlib.contextmanager
    def time(self):
        began = time.perf_counter()
        try:
            yield
        finally:
            self.observe(time.perf_counter() - began)


LATENCY = Metric()
REQUESTS = Metric()


def timed(method):
    @functools.wraps(method)
    def wrapper(*args, **kwargs):
        began = time.perf_counter()
        try:
            return method(*args, **kwargs)
        finally:
            log.debug("%s took %.3f s", method.__name__, time.perf_counter() - began)

    return wrapper


def requires(role):
    def decorate(method):
        @functools.wraps(method)
        def checked(self, user, *args, **kwargs):
            if role not in self.roles.get(user, ()):
                raise PermissionError(f"{user} is not {role}")
            return method(self, user, *args, **kwargs)

        return checked

    return decorate


@correct(("shorten", "https://a.example"), ("resolve", "x"))
class Shortener:
    def __init__(self):
        self.urls: dict[str, str] = {}
        self._log = logging.getLogger(type(self).__name__)

    @command
    def shorten(self, url: str) -> str:
        code = hashlib.sha256(url.encode()).hexdigest()[:7]
        self.urls[code] = url
        self._log.info("shortened %s at %s", url, datetime.now().isoformat())
        return code

    @query
    def resolve(self, code: str) -> Optional[str]:
        return self.urls.get(code)


@correct(("score", "ada", 3), ("score", "bob", 5), ("top", 1))
@dataclass
class Leaderboard:
    scores: dict[str, int] = field(default_factory=dict)

    @command
    def score(self, player: str, points: int) -> None:
        self.scores[player] = max(points, self.scores.get(player, 0))

    @query
    def top(self, count: int) -> list[tuple[str, int]]:
        rows = list(self.scores.items())
        rows.sort(key=operator.itemgetter(1), reverse=True)
        del rows[count:]
        return rows


@correct(("hit", "ada"), ("hit", "ada"))
class RateLimiter:
    WINDOW = 60

    def __init__(self):
        self.hits: dict[str, deque[float]] = {}

    @command
    def hit(self, user: str) -> bool:
        REQUESTS.labels(method="hit").inc()
        now = oarlock.cluster_time()
        hits = self.hits.setdefault(user, deque())
        while hits and hits[0] < now - self.WINDOW:
            hits.popleft()
        hits.append(now)
        return len(hits) <= 10


@correct(("sync", {"a": "1", "b": "2", "c": "3"}), ("sync", {"a": "1"}))
class Mirror:
    def __init__(self):
        self.files: dict[str, str] = {}

    @command
    def sync(self, listing: dict[str, str]) -> int:
        gone = set(self.files) - set(listing)
        for name in gone:
            del self.files[name]
        self.files.update(listing)
        return len(gone)


@correct(("deposit", "ada", 5), ("transfer", "ada", "bob", 2))
class TimedBank:
    def __init__(self):
        self.balances: defaultdict[str, int] = defaultdict(int)

    @command
    @timed
    def deposit(self, name: str, cents: int) -> int:
        self.balances[name] += cents
        return self.balances[name]

    @command
    @timed
    def transfer(self, source: str, target: str, cents: int) -> None:
        if self.balances.get(source, 0) < cents:
            raise ValueError("insufficient funds")
        self.balances[source] -= cents
        self.balances[target] += cents


@correct(("grant", "root", "ada", "editor"), ("publish", "ada", "home", "hello"), ("read", "ada", "home"))
class Wiki:
    def __init__(self):
        self.roles: dict[str, list[str]] = {"root": ["admin"]}
        self.pages: dict[str, str] = {}

    @command
    @requires("admin")
    def grant(self, user: str, other: str, role: str) -> None:
        self.roles.setdefault(other, []).append(role)

    @command
    @requires("editor")
    def publish(self, user: str, title: str, text: str) -> None:
        self.pages[title] = text

    @query
    @requires("editor")
    def read(self, user: str, title: str) -> str:
        return self.pages[title]


@correct(("register", "ada@example.org"))
class Signups:
    def __init__(self):
        self.addresses: list[str] = []
        self._valid = re.compile(r"[^@\s]+@[^@\s]+")

    @command
    def register(self, address: str) -> int:
        if not self._valid.fullmatch(address):
            raise ValueError(f"invalid address {address!r}")
        self.addresses.append(address.lower())
        return len(self.addresses)


@dataclass
class Booking:
    room: str
    first: date
    last: date


@correct(("book", Booking("a", date(2030, 1, 1), date(2030, 1, 3))), ("free", date(2030, 1, 2)))
@dataclass
class Hotel:
    rooms: list[str] = field(default_factory=lambda: ["a", "b", "c"])
    bookings: list[Booking] = field(default_factory=list)

    @command
    def book(self, booking: Booking) -> None:
        began = time.monotonic()
        for other in self.bookings:
            if other.room == booking.room and other.first <= booking.last and booking.first <= other.last:
                raise ValueError("taken")
        self.bookings.append(booking)
        LATENCY.labels(method="book").observe(time.monotonic() - began)

    @query
    def free(self, day: date) -> list[str]:
        taken = {b.room for b in self.bookings if b.first <= day <= b.last}
        return [room for room in self.rooms if room not in taken]


@correct(("push", 2, "b"), ("push", 1, "a"), ("peek", 2), ("pop",))
class Scheduler:
    def __init__(self):
        self.heap: list[tuple[int, str]] = []

    @command
    def push(self, priority: int, job: str) -> None:
        heapq.heappush(self.heap, (priority, job))

    @command
    def pop(self) -> str:
        return heapq.heappop(self.heap)[1]

    @query
    def peek(self, count: int) -> list[str]:
        heap = self.heap[:]
        return [heapq.heappop(heap)[1] for _ in range(min(count, len(heap)))]


@correct(("put", "a", b"1"), ("get", "a"))
class Cache:
    CAPACITY = 100

    def __init__(self):
        self.items: OrderedDict[str, bytes] = OrderedDict()
        self._lock = threading.RLock()

    @command
    def put(self, key: str, value: bytes) -> None:
        with self._lock:
            self.items[key] = value
            self.items.move_to_end(key)
            while len(self.items) > self.CAPACITY:
                self.items.popitem(last=False)

    @query
    def get(self, key: str) -> Optional[bytes]:
        with self._lock:
            return self.items.get(key)


@correct(("enter", "ada"), ("enter", "bob"), ("draw", 7))
class Raffle:
    def __init__(self):
        self.entrants: list[str] = []

    @command
    def enter(self, name: str) -> None:
        self.entrants.append(name)

    @command
    def draw(self, seed: int) -> str:
        rng = random.Random(seed)
        rng.shuffle(self.entrants)
        return self.entrants.pop()


class Line(NamedTuple):
    price: Decimal
    count: int


@correct(("add", "a", Line(Decimal("1.99"), 3)), ("close", "a"))
class Invoices:
    def __init__(self):
        self.open: dict[str, list[Line]] = {}
        self.totals: dict[str, Decimal] = {}

    @command
    def add(self, number: str, line: Line) -> None:
        self.open.setdefault(number, []).append(line)

    @command
    def close(self, number: str) -> Decimal:
        with localcontext() as context:
            context.rounding = ROUND_HALF_UP
            net = sum((line.price * line.count for line in self.open.pop(number)), Decimal(0))
            self.totals[number] = (net * Decimal("1.19")).quantize(Decimal("0.01"))
        return self.totals[number]


@correct(("follow", "a", "b"), ("follow", "b", "c"), ("reachable", "a"), ("prune", "a"))
class Graph:
    def __init__(self):
        self.edges: dict[str, list[str]] = {}

    @command
    def follow(self, source: str, target: str) -> None:
        self.edges.setdefault(source, []).append(target)

    def _reach(self, start):
        seen, stack = {start}, [start]
        while stack:
            for other in self.edges.get(stack.pop(), []):
                if other not in seen:
                    seen.add(other)
                    stack.append(other)
        return seen

    @query
    def reachable(self, start: str) -> list[str]:
        return sorted(self._reach(start))

    @command
    def prune(self, root: str) -> None:
        for node in self.edges.keys() - self._reach(root):
            self.edges.pop(node)


@dataclass
class Profile:
    name: str
    password: str
    tags: list[str] = field(default_factory=list)


@correct(("save", Profile("ada", "secret")), ("public", "ada"), ("as_dict", "ada"), ("masked", "ada"))
class Profiles:
    def __init__(self):
        self.by_name: dict[str, Profile] = {}

    @command
    def save(self, profile: Profile) -> None:
        self.by_name[profile.name] = profile

    @query
    def public(self, name: str) -> Profile:
        profile = copy.copy(self.by_name[name])
        profile.password = ""
        return profile

    @query
    def as_dict(self, name: str) -> dict:
        data = dict(vars(self.by_name[name]))
        data.pop("password")
        return data

    @query
    def masked(self, name: str) -> dict:
        data = dataclasses.asdict(self.by_name[name])
        data["password"] = "***"
        data["tags"].sort()
        return data


@correct(("vote", "lunch", "soup"), ("result", "lunch"), ("result", "dinner"))
class Polls:
    def __init__(self):
        self.votes: dict[str, Counter[str]] = {}

    @command
    def vote(self, poll: str, choice: str) -> None:
        self.votes.setdefault(poll, Counter())[choice] += 1

    @query
    def result(self, poll: str) -> list[tuple[str, int]]:
        return self.votes.get(poll, Counter()).most_common()

    @query
    def count(self, poll: str, choice: str) -> int:
        return self.votes[poll][choice]


@correct(("record", "cpu", 1.0), ("record", "cpu", 3.0), ("summary",))
class Measurements:
    def __init__(self):
        self.series: dict[str, list[float]] = {}

    @command
    def record(self, name: str, value: float) -> None:
        bisect.insort(self.series.setdefault(name, []), value)

    @query
    def summary(self) -> dict[str, dict[str, float]]:
        report = defaultdict(dict)
        for name, values in self.series.items():
            report[name]["median"] = statistics.median(values)
            report[name]["max"] = values[-1]
        return dict(report)


@correct(("load", "sku,count\nbolt,3\n"), ("export",))
class Importer:
    def __init__(self):
        self.stock: dict[str, int] = {}

    @command
    def load(self, text: str) -> int:
        import csv
        from io import StringIO

        started = time.time()
        rows = list(csv.DictReader(StringIO(text)))
        for row in rows:
            self.stock[row["sku"]] = int(row["count"])
        elapsed = time.time() - started
        if elapsed > 1:
            log.warning("slow import: %d rows in %.1f s", len(rows), elapsed)
        return len(rows)

    @query
    def export(self) -> str:
        out = io.StringIO()
        writer = csv.writer(out)
        writer.writerows(sorted(self.stock.items()))
        return out.getvalue()


class Status(enum.Enum):
    NEW = 1
    PAID = 2
    SHIPPED = 3


NEXT = {Status.NEW: {Status.PAID}, Status.PAID: {Status.SHIPPED}, Status.SHIPPED: set()}


@correct(("place", "a"), ("move", "a", Status.PAID))
class Workflow:
    logger = logging.getLogger("workflow")

    def __init__(self):
        self.orders: dict[str, Status] = {}

    @command
    def place(self, order: str) -> None:
        self.orders[order] = Status.NEW

    @command
    def move(self, order: str, status: Status) -> None:
        if status not in NEXT[self.orders[order]]:
            raise ValueError(f"cannot go from {self.orders[order].name} to {status.name}")
        self.logger.info("moved", extra={"order": order, "trace": uuid.uuid4().hex})
        self.orders[order] = status


@correct(("index", 1, "a b a c"), ("forget", 1))
class WordIndex:
    def __init__(self):
        self.texts: dict[int, str] = {}
        self.postings: dict[str, list[int]] = {}

    @command
    def index(self, number: int, text: str) -> None:
        self.texts[number] = text
        for word in dict.fromkeys(text.split()):
            self.postings.setdefault(word, []).append(number)

    @command
    def forget(self, number: int) -> None:
        for word in set(self.texts.pop(number).split()):
            self.postings[word].remove(number)
            if not self.postings[word]:
                del self.postings[word]


class Flag(TypedDict):
    enabled: bool
    percent: int


@correct(("set_flag", "new", {"enabled": True, "percent": 50}), ("is_on", "new", "ada"), ("all_flags",))
class Flags:
    def __init__(self):
        self.flags: dict[str, Flag] = {}

    @command
    def set_flag(self, name: str, flag: Flag) -> None:
        self.flags[name] = flag

    @query
    def is_on(self, name: str, user: str) -> bool:
        flag = self.flags[name]
        bucket = int(hashlib.md5(f"{name}:{user}".encode()).hexdigest(), 16) % 100
        return flag["enabled"] and bucket < flag["percent"]

    @query
    def all_flags(self) -> list[dict]:
        listed = []
        for name, flag in self.flags.items():
            row = {**flag}
            row["name"] = name
            listed.append(row)
        return listed


@correct(("post", "ada", "hi"), ("since", datetime(2020, 1, 1, tzinfo=timezone.utc)))
class Chat:
    def __init__(self):
        self.messages: deque[tuple[datetime, str, str]] = deque(maxlen=100)

    @command
    def post(self, user: str, text: str, at: datetime = oarlock.from_caller(lambda: datetime.now(timezone.utc))) -> None:
        self.messages.append((at, user, text))
        print(f"[{time.strftime('%X')}] {user}: {text}", file=sys.stderr)

    @query
    def since(self, moment: datetime) -> list[str]:
        texts = [text for at, _, text in self.messages if at >= moment]
        texts.reverse()
        return texts


@correct(("add", "ada"), ("position", "ada"), local=["_positions"])
class Roster:
    def __init__(self):
        self.names: list[str] = []
        self._reindex()

    @oarlock.after_restore
    def _reindex(self):
        self._positions = {name: i for i, name in enumerate(self.names)}

    @command
    def add(self, name: str) -> None:
        self._positions[name] = len(self.names)
        self.names.append(name)

    @query
    def position(self, name: str) -> int:
        return self._positions[name]


@dataclass
class Session:
    user: str
    end: float


@correct(("log_in", "t", "ada"), ("log_in", "u", "bob"), ("log_out_all", ["ada", "bob", "ada"]))
class Sessions:
    def __init__(self):
        self.sessions: oarlock.Table[str, Session] = oarlock.Table(indexes=["user"])

    @command
    def log_in(self, token: str, user: str) -> None:
        with LATENCY.time():
            self.sessions[token] = Session(user, oarlock.cluster_time() + 3600)

    @command
    def log_out_all(self, users: list[str]) -> int:
        tokens = {token for user in users for token, _ in self.sessions.range(by="user", prefix=(user,))}
        for token in tokens:
            del self.sessions[token]
        return len(tokens)


@correct(("patch", {"a": {"b": 1}}), ("effective", {"a": {"c": 2}}))
class Settings:
    def __init__(self):
        self.values = {}

    @staticmethod
    def _merge(target, changes):
        for key, value in changes.items():
            if isinstance(value, dict):
                Settings._merge(target.setdefault(key, {}), value)
            else:
                target[key] = value
        return target

    @command
    def patch(self, changes):
        self._merge(self.values, changes)

    @query
    def effective(self, overrides):
        return self._merge(copy.deepcopy(self.values), overrides)


@dataclass
class Task:
    title: str
    owner: str
    done: bool = False


@correct(("add", "a", "ada"), ("add", "b", "bob"), ("finish", [0, 1, 1]), ("by_owner",))
@dataclass
class Todo:
    tasks: list[Task] = field(default_factory=list)

    @command
    def add(self, title: str, owner: str) -> int:
        self.tasks.append(Task(title, owner))
        return len(self.tasks) - 1

    @command
    def finish(self, numbers: list[int]) -> None:
        for number in set(numbers):
            if 0 <= number < len(self.tasks):
                self.tasks[number].done = True

    @query
    def by_owner(self) -> dict[str, list[Task]]:
        groups: dict[str, list[Task]] = {}
        for task in self.tasks:
            groups.setdefault(task.owner, []).append(task)
        for group in groups.values():
            group.sort(key=lambda task: task.title)
        return groups


class Audited:
    def __init__(self):
        self.trail: list[str] = []
        self.log = logging.getLogger("audit")

    def _audit(self, text):
        self.trail.append(text)
        self.log.info("%s %s", datetime.now(timezone.utc), text)


@correct(("store", "a", "1"))
class Vault(Audited):
    def __init__(self):
        super().__init__()
        self.secrets: dict[str, str] = {}

    @command
    def store(self, name: str, value: str) -> None:
        self.secrets[name] = value
        self._audit(f"stored {name}")


@correct(("submit", '{"b": 1, "a": 2}'), ("dump",))
class Events:
    def __init__(self):
        self.events: dict[uuid.UUID, str] = {}

    @command
    def submit(self, body: str) -> uuid.UUID:
        canonical = json.dumps(json.loads(body), sort_keys=True)
        key = uuid.uuid5(uuid.NAMESPACE_OID, canonical)
        self.events.setdefault(key, canonical)
        return key

    @query
    def dump(self) -> str:
        return json.dumps({"at": time.time(), "events": list(self.events.values())})


@correct(("tag", "p", ["x", "y"]), ("tag", "p", ["y", "z"]), ("related", "p"))
class Tags:
    def __init__(self):
        self.tags: dict[str, list[str]] = {}

    @command
    def tag(self, post: str, tags: list[str]) -> list[str]:
        merged = set(self.tags.get(post, [])) | set(tags)
        self.tags[post] = sorted(merged)
        log.debug("tags of %s: %s", post, ", ".join(merged))
        return self.tags[post]

    @query
    def related(self, post: str) -> list[str]:
        mine = set(self.tags[post])
        return [other for other, tags in self.tags.items() if other != post and mine.intersection(tags)]


@correct(("order", ["bolt", "nut", "bolt"]))
class Warehouse:
    def __init__(self):
        self.stock: dict[str, int] = {"bolt": 5, "nut": 5}
        self.sold = 0

    @command
    def order(self, items: list[str]) -> int:
        if not all(self.stock.get(item, 0) >= items.count(item) for item in set(items)):
            raise ValueError("out of stock")
        for item, count in Counter(items).items():
            self.stock[item] -= count
            self.sold += count
        return sum(1 for item in set(items) if self.stock[item] == 0)


@functools.lru_cache(maxsize=None)
def slug(title):
    return re.sub(r"\W+", "-", title.lower()).strip("-")


@correct(("publish", "Hello, World"), ("page", 0), ("size",))
class Blog:
    def __init__(self):
        self.posts: dict[str, str] = {}

    @command
    def publish(self, title: str) -> str:
        for number in itertools.count():
            name = slug(title) + (f"-{number}" if number else "")
            if name not in self.posts:
                self.posts[name] = title
                return name

    @query
    def page(self, number: int) -> list[str]:
        return list(itertools.islice(reversed(self.posts), number * 10, number * 10 + 10))

    @query
    def size(self) -> int:
        return len(self.posts)


@correct(("move", 0, 0), ("preview", 1, 1))
class TicTacToe:
    def __init__(self):
        self.board: list[list[str]] = [[" "] * 3 for _ in range(3)]
        self.turn = "X"

    @command
    def move(self, row: int, column: int) -> None:
        self.board[row][column] = self.turn
        self.turn = "O" if self.turn == "X" else "X"

    @query
    def preview(self, row: int, column: int) -> list[list[str]]:
        board = [line[:] for line in self.board]
        board[row][column] = self.turn
        return board


@contextlib.contextmanager
def stopwatch(name):
    began = time.perf_counter()
    yield
    log.debug("%s: %.1f ms", name, (time.perf_counter() - began) * 1000)


@correct(("append", "a"), ("compact",))
class Journal:
    def __init__(self):
        self.lines: list[str] = []

    @command
    def append(self, line: str) -> None:
        self.lines.append(line)

    @command
    def compact(self) -> int:
        with stopwatch("compact"):
            self.lines = [line for line, _ in itertools.groupby(self.lines)]
        return len(self.lines)


@correct(("beat", "a"), ("alive",), local=["metrics"])
class Registry:
    def __init__(self):
        self.seen: dict[str, float] = {}
        self._connect()

    @oarlock.after_restore
    def _connect(self):
        self.metrics = Metric()

    @command
    def beat(self, node: str) -> None:
        began = time.perf_counter_ns()
        self.seen[node] = oarlock.cluster_time()
        self.metrics.observe((time.perf_counter_ns() - began) / 1e9)

    @query
    def alive(self) -> list[str]:
        return sorted(node for node, at in self.seen.items() if at > oarlock.cluster_time() - 30)


@dataclass(frozen=True)
class Bid:
    bidder: str
    cents: int


@correct(("bid", Bid("ada", 5)), ("withdraw", Bid("ada", 5)), ("bid", Bid("bob", 5)), ("ranking",))
class Auction:
    def __init__(self):
        self.bids: list[Bid] = []

    @command
    def bid(self, bid: Bid) -> bool:
        if bid in self.bids:
            return False
        self.bids.append(bid)
        return True

    @command
    def withdraw(self, bid: Bid) -> None:
        if not self.bids:
            warnings.warn("nothing to withdraw", stacklevel=2)
        with contextlib.suppress(ValueError):
            self.bids.remove(bid)

    @query
    def ranking(self) -> list[Bid]:
        bids = self.bids
        bids = bids.copy()
        bids.sort(key=lambda bid: -bid.cents)
        return bids


@correct(("subscribe", "ada", date(2030, 1, 1)), ("renewals", date(2030, 2, 5)))
class Subscriptions:
    PERIOD = timedelta(days=30)

    def __init__(self):
        self.due: dict[str, date] = {}

    @command
    def subscribe(self, user: str, today: date = oarlock.from_caller(date.today)) -> None:
        self.due[user] = today + self.PERIOD

    @command
    def renewals(self, today: date) -> list[str]:
        late = {user for user, day in self.due.items() if day <= today}
        for user in late:
            log.info("renewing %s", user)
            self.due[user] += self.PERIOD
        return sorted(late)


@correct(("view", "home", "de"), ("views", "home", "fr"), ("views", "shop", "de"), ("countries",))
class Analytics:
    def __init__(self):
        self.counts: dict[str, defaultdict[str, int]] = {}

    @command
    def view(self, page: str, country: str) -> None:
        self.counts.setdefault(page, defaultdict(int))[country] += 1

    @query
    def views(self, page: str, country: str) -> int:
        if page in self.counts and country in self.counts[page]:
            return self.counts[page][country]
        return 0

    @query
    def countries(self) -> dict[str, int]:
        totals = Counter()
        for counts in self.counts.values():
            for country in counts:
                totals[country] += counts[country]
        return dict(totals)


@correct(("handle", "add", 2), ("handle", "multiply", 4))
class Calculator:
    def __init__(self):
        self.value = 0
        self.history: list[int] = []

    def _add(self, operand):
        return self.value + operand

    def _multiply(self, operand):
        return self.value * operand

    @command
    def handle(self, name: str, operand: int) -> int:
        request = uuid.uuid4()
        logger = logging.LoggerAdapter(log, {"request": request})
        logger.debug("handling %s", name)
        self.history.append(self.value)
        self.value = getattr(self, f"_{name}")(operand)
        logger.debug("done")
        return self.value


class Cart:
    def __init__(self):
        self.lines: dict[str, int] = {}

    def add(self, item, count):
        self.lines[item] = self.lines.get(item, 0) + count

    def to_dict(self):
        data = self.__dict__.copy()
        data["size"] = sum(self.lines.values())
        return data


@correct(("add", "ada", "bolt"), ("show", "ada"), ("quote", "ada", "nut"))
class Carts:
    def __init__(self):
        self.carts: dict[str, Cart] = {}

    @command
    def add(self, user: str, item: str) -> None:
        self.carts.setdefault(user, Cart()).add(item, 1)

    @query
    def show(self, user: str) -> dict:
        return self.carts[user].to_dict()

    @query
    def quote(self, user: str, extra: str) -> int:
        trial = Cart()
        for item, count in self.carts[user].lines.items():
            trial.add(item, count)
        trial.add(extra, 1)
        return len(trial.lines)


@correct(("join", "a"), ("join", "b"), ("assign", "job"), ("drain", ["a", "x"]))
class Balancer:
    def __init__(self):
        self.load: dict[str, int] = {}

    @command
    def join(self, worker: str) -> None:
        self.load[worker] = 0

    @command
    def assign(self, job: str) -> str:
        worker = min(self.load, key=lambda name: (self.load[name], name))
        self.load[worker] += 1
        if random.random() < 0.01:
            log.debug("sample: %s runs %s", worker, job)
        return worker

    @command
    def drain(self, workers: list[str]) -> int:
        moved = 0
        for worker in set(workers) & set(self.load):
            moved += self.load.pop(worker)
        return moved


def report_duration(name, began):
    LATENCY.labels(method=name).observe(time.time() - began)


@correct(("reserve", "ada", [1, 2]), ("layout",))
@dataclass
class Theatre:
    seats: dict[int, str] = field(default_factory=dict)

    def __post_init__(self):
        self.log = logging.getLogger("theatre")

    @command
    def reserve(self, name: str, seats: list[int]) -> None:
        began = time.time()
        taken = set(seats) & self.seats.keys()
        if taken:
            raise ValueError(f"taken: {sorted(taken)}")
        self.seats.update(dict.fromkeys(seats, name))
        report_duration("reserve", began)

    @query
    def layout(self) -> list[str]:
        row = ["."] * 10
        for seat, name in self.seats.items():
            row[seat] = name[0]
        return row

"""State machine checks: their threads, their reports and their exceptions. examples/python-broken shows the bugs that
they find."""

from __future__ import annotations

import functools
import gc
import itertools
import os
import pickle
import re
import signal
import sqlite3
import sys
import threading
import weakref

import pytest
from conftest import TIMEOUT

import oarlock
import oarlock.testing
from oarlock._testing._check_threads import check_threads
from oarlock.testing import CheckFailed, check_state_machine, simulate


class Sum(oarlock.StateMachine):
    """A correct state machine that adds numbers of at most four digits."""

    def __init__(self):
        self.value = 0
        self.due = None

    def apply(self, entry):
        if not entry.command.isdigit() or len(entry.command) > 4:
            raise oarlock.CommandError(b"no number")
        self.value += int(entry.command)
        if self.value % 7 == 0:
            self.due = entry.time + 5
        return b"%d" % self.value

    def query(self, request):
        if request == b"secret":
            raise PermissionError("not for you")
        return b"%d" % self.value

    def snapshot(self, writer):
        writer.write(b"%d %d." % (self.value, self.due or 0))

    def restore(self, reader):
        whole = reader.read()
        if not whole.endswith(b"."):
            raise ValueError("it ends too early")
        value, due = map(int, whole[:-1].split())
        self.value, self.due = value, due or None

    def state_hash(self):
        return hash((self.value, self.due or 0))

    def next_due(self):
        return self.due

    def expire(self, index, time):
        if self.due is not None and self.due <= time:
            self.value, self.due = self.value + 1, None


def random_command(rng):
    return b"%d" % rng.randrange(1000)


def check(machine, command=random_command, **settings):
    return check_state_machine(machine, command, snapshots_unchecked=True, **settings)


# For tests of the report of a mistake that any command shows. A long run would only take long to shorten.
SHORT_CHECKS = [
    functools.partial(check, commands=30),
    functools.partial(simulate, command=random_command, clusters=1, commands=30, snapshots_unchecked=True),
]


def test_a_correct_machine_passes_and_the_report_has_counts():
    report = check(Sum, query=[b"", b"secret"], seed=7, commands=100)
    assert report.findings == [] and report.unchecked == [] and report.checks > 10 and report.commands == 100 and report.clusters == 0
    report = simulate(Sum, random_command, clusters=3, clusters_from=5, snapshots_unchecked=True)
    assert report.clusters == 3 and report.virtual_seconds > 10
    assert min(report.changes, report.snapshots, report.restores, report.queries, report.faults) > 0
    with pytest.raises(CheckFailed, match="none of 300 commands changed the state") as caught:
        check(Sum, None)
    assert any("random bytes; provide commands" in line for line in caught.value.report.unchecked)
    assert check(Sum, [b"1", b"22", b"x"]).findings == []


@pytest.mark.parametrize("function", [check_state_machine, functools.partial(simulate, clusters=1)])
def test_without_server_threads_every_method_runs_on_the_calling_thread(function):
    checks = functools.partial(function, command=random_command, commands=50, snapshots_unchecked=True, server_threads=False)
    local = threading.local()
    local.mine = "yes"
    names = set()

    def record_call(name):
        names.add(name)
        assert local.mine == "yes"

    class Recording(Sum):
        def __getattribute__(self, name):
            if not name.startswith("_") and callable(getattr(Sum, name, None)):
                record_call(name)
            return super().__getattribute__(name)

    checks(Recording)
    assert names >= {"apply_batch", "query", "prepare_snapshot", "write_snapshot", "restore", "state_hash", "next_due", "expire"}
    thread = threading.Thread(target=lambda: (setattr(local, "mine", "yes"), checks(Recording), names.add("another thread")))
    thread.start()
    thread.join()
    assert "another thread" in names


@pytest.mark.parametrize("method", ["apply", "query", "write_snapshot", "restore", None])
def test_a_connection_that_is_bound_to_its_thread_is_found(method):
    db = sqlite3.connect(":memory:")

    def uses(self, *arguments):
        db.cursor()
        return getattr(Sum, method)(self, *arguments)

    try:
        if method is None:
            assert check(Sum, query=[b"", b"secret"], commands=30).findings == []
            return
        methods = {name: lambda self, *given, name=name: getattr(Sum, name)(self, *given) for name in ("prepare_snapshot", "write_snapshot")}
        with pytest.raises(CheckFailed, match="on the threads of a server") as caught:
            check(type("Machine", (Sum,), {**methods, method: uses}), commands=30)
        assert isinstance(caught.value.__cause__, sqlite3.ProgrammingError) and len(caught.value.report.findings) == 1
    finally:
        db.close()


@pytest.mark.parametrize("method", ["apply", "query"])
def test_a_thread_error_that_the_machine_returns_as_a_result_is_found(method):
    class Catching(Sum):
        def __init__(self):
            super().__init__()
            self.creator = threading.get_ident()

    def guarded(self, argument):
        return getattr(Sum, method)(self, argument) if self.creator == threading.get_ident() else b"wrong thread"

    with pytest.raises(CheckFailed, match=f"On another thread, {method} returned b'wrong thread'"):
        check(type("Machine", (Catching,), {method: guarded}), commands=30)


def test_answers_that_vary_on_one_thread_are_not_blamed_on_threads():
    calls = itertools.count()
    machine = type("Machine", (Sum,), {"query": lambda *_: b"%d" % next(calls)})
    report = check(Sum, commands=30, server_threads=False)
    assert check_threads(machine, random_command, random_command, 1, report).checks == report.checks + 1


class Unhashed(Sum):
    state_hash = oarlock.StateMachine.state_hash


def test_a_report_has_the_hash_of_the_state_after_the_last_command():
    made = []

    class Kept(Sum):
        def __init__(self):
            super().__init__()
            made.append(self)

    report = check(Kept)
    # The first machine executes each command exactly once.
    assert report.final == f"{made[0].state_hash() % 2**64:016x}"
    assert simulate(Sum, random_command, clusters=1, snapshots_unchecked=True).final == report.final
    assert check(Sum, seed=2).final not in ("", report.final)
    assert check(Unhashed).final == "456730991b399e85"  # The hash is the same in every process.
    assert check(Unhashed, snapshots_vary=True).final == ""
    with pytest.raises(CheckFailed) as caught:
        check(RaisesInApply)
    assert caught.value.report.final == ""


class LossyRestore(Sum):
    def restore(self, reader):
        super().restore(reader)
        self.value -= self.value % 2


def test_a_finding_can_be_reproduced_from_its_seed():
    with pytest.raises(CheckFailed, match="a restored snapshot equals replay") as caught:
        check(LossyRestore, seed=3)
    error = caught.value
    assert isinstance(error, AssertionError) and isinstance(error, oarlock.Error) and error.code == oarlock.Status.ERR_CHECK_FAILED
    finding = error.report.findings[0]
    assert str(finding) in str(error) and finding.seed == 3 and not finding.clustered and "again with seed=3" in str(finding)
    assert len(finding.hashes) == 2 and finding.hashes[0] != finding.hashes[1]
    assert finding.script and all(isinstance(command.command, bytes) for command in finding.script)
    with pytest.raises(CheckFailed) as again:
        check(LossyRestore, seed=3)
    assert again.value.report == error.report
    unpickled = pickle.loads(pickle.dumps(error))
    assert (type(unpickled), str(unpickled), unpickled.report, unpickled.code) == (CheckFailed, str(error), error.report, error.code)


def test_a_finding_from_a_simulated_cluster_has_a_seed_and_a_trace():
    class LateRestoreBug(Sum):
        restores, correct_until = 0, sys.maxsize

        def restore(self, reader):
            super().restore(reader)
            LateRestoreBug.restores += 1
            if LateRestoreBug.restores > LateRestoreBug.correct_until:
                self.value += 1

    check_state_machine(LateRestoreBug, random_command, snapshots_unchecked=True)
    # The bug appears only after the single-machine checks, which simulate runs first.
    LateRestoreBug.correct_until = 2 * LateRestoreBug.restores
    with pytest.raises(CheckFailed, match=r"again with clusters_from=\d+, clusters=1$") as caught:
        simulate(LateRestoreBug, random_command, clusters=50, clusters_from=3, snapshots_unchecked=True)
    finding = caught.value.report.findings[0]
    assert finding.clustered and finding.seed >= 3 and "server" in finding.story


class RaisesInApply(Sum):
    def apply(self, entry):
        if self.value > 100:
            raise LookupError("no such thing")
        return super().apply(entry)


def test_check_failed_has_the_machine_exception_as_its_cause():
    with pytest.raises(CheckFailed, match=r"(?s)every command is executed.*Traceback.*LookupError: no such thing") as caught:
        check(RaisesInApply)
    cause = caught.value.__cause__
    assert isinstance(cause, LookupError)
    names = []
    at = cause.__traceback__
    while at is not None:
        names.append(at.tb_frame.f_code.co_name)
        at = at.tb_next
    assert names[-1] == "apply"


class CustomError(Exception):
    pass


def raising(error):
    def method(*_):
        raise error.with_traceback(None)  # The same exception is raised many times, so its traceback must be reset.

    return method


GO_NAMES = re.compile("ApplyBatch|Apply|StateHash|Hasher|NextDue|Restore|Expire|Snapshot|WriteTo|Query|Entry|Options|panick|OAR_")


def raise_with_go_names(*_):
    raise RuntimeError("Apply of Snapshot with OAR and Query: the Restore of my own Options")


def broken_machines():
    """Yields broken machines, each with the expected message. Their reports must not contain Go names."""

    class BatchDependent(Sum):
        def apply_batch(self, entries):
            results = super().apply_batch(entries)
            self.value += len(entries) > 3
            return results

    class MissingResult(Sum):
        def apply_batch(self, entries):
            return super().apply_batch(entries)[1:] if len(entries) > 3 else super().apply_batch(entries)

    class ConstantHash(Sum):
        def state_hash(self):
            return 7

    class UnclearedTimer(Sum):
        def expire(self, index, time):
            pass

    class AcceptsTruncation(Unhashed):
        def restore(self, reader):
            value, due = map(int, reader.read().rstrip(b".").split())
            self.value, self.due = value, due or None

    class PartialRestore(Sum):
        def restore(self, reader):
            self.value = 1
            super().restore(reader)

    class Varies(Unhashed):
        written = 0

        def snapshot(self, writer):
            Varies.written += 1
            writer.write(b" " * (Varies.written % 3))
            super().snapshot(writer)

    yield BatchDependent, "applying a batch equals applying its commands one by one"
    yield MissingResult, r"apply of \d+ commands .* failed, which would stop every replica: Traceback"
    yield ConstantHash, "state_hash tells states apart"
    yield UnclearedTimer, "next_due reports a timer that expire should have cleared"
    yield AcceptsTruncation, "was restored without an error"
    yield PartialRestore, "after it had already changed the state .*return an error when capturing a snapshot from then on"
    yield Varies, "set snapshots_vary=True"
    for method in ("apply", "snapshot", "restore", "expire"):
        # The exception's text must stay unchanged, because the check finds __cause__ by that text.
        yield type("Machine", (Sum,), {method: raise_with_go_names}), MACHINE_MESSAGE
    yield type("Machine", (Sum,), {"prepare_snapshot": lambda self: b"", "write_snapshot": raise_with_go_names}), MACHINE_MESSAGE


MACHINE_MESSAGE = "RuntimeError: Apply of Snapshot with OAR and Query: the Restore of my own Options"


@pytest.mark.parametrize(("machine", "expected"), broken_machines())
def test_a_report_uses_python_names_and_keeps_exception_text_unchanged(machine, expected):
    with pytest.raises(CheckFailed, match=f"(?s){expected}") as caught:
        simulate(machine, random_command, clusters=2, snapshots_unchecked=machine.__name__ != "AcceptsTruncation")
    finding = caught.value.report.findings[0]
    for text in (str(caught.value), finding.check, finding.text, str(finding), *caught.value.report.unchecked):
        library_text = re.sub(r'(?s)Traceback.*?\n\w+Error: .*?(\n|$)|"[^"]*"', "", text)
        assert not GO_NAMES.search(library_text.replace("the state machine failed the check", "")), library_text
        assert not re.search(r"\bhost\b", re.sub(r'File \\?"[^"]*"', "", text))
    if expected == MACHINE_MESSAGE:
        assert isinstance(caught.value.__cause__, RuntimeError)


@pytest.mark.parametrize("checks", [check_state_machine, simulate])
def test_exceptions_from_test_code_propagate_unchanged(checks):
    error = CustomError()
    calls = [
        lambda: checks(raising(error), random_command),
        lambda: checks(Sum, raising(error)),
        lambda: checks(Sum, random_command, raising(error)),
        lambda: checks(type("Machine", (Sum,), {"state_hash": raising(error)}), random_command),
        lambda: checks(type("Machine", (Sum,), {"next_due": raising(error)}), random_command),
    ]
    for call in calls:
        with pytest.raises(CustomError) as caught:
            call()
        assert caught.value is error


@pytest.mark.parametrize("checks", SHORT_CHECKS)
@pytest.mark.parametrize("error", [SystemExit(0), SystemExit(3), GeneratorExit()])
@pytest.mark.parametrize("method", ["apply", "snapshot", "restore", "expire"])
def test_system_exit_in_a_machine_fails_the_check(method, error, checks):
    with pytest.raises(CheckFailed, match=f"(?s)Traceback.*{type(error).__name__}") as caught:
        checks(type("Machine", (Sum,), {method: raising(error)}))
    assert caught.value.__cause__ is error


@pytest.mark.parametrize("method", ["next_due", "state_hash"])
def test_system_exit_in_next_due_or_state_hash_raises_state_machine_error(method):
    with pytest.raises(oarlock.StateMachineError, match=rf"{method} raised SystemExit\(0\)") as caught:
        check(type("Machine", (Sum,), {method: raising(SystemExit(0))}))
    assert isinstance(caught.value.__cause__, SystemExit)


@pytest.mark.parametrize("checks", SHORT_CHECKS)
def test_a_query_may_raise_but_must_not_return_a_str(checks):
    with pytest.raises(CheckFailed, match=r'(?s)the query .* got no answer: .*query returned str, but must return bytes or None') as caught:
        checks(type("Machine", (Sum,), {"query": lambda *_: "seven"}))
    assert isinstance(caught.value.__cause__, TypeError)
    assert "stop" not in str(caught.value)
    assert checks(type("Machine", (Sum,), {"query": raising(TypeError("query returned str"))})).findings == []
    assert checks(type("Machine", (Sum,), {"query": raising(oarlock.QueryError("no such thing"))})).findings == []
    assert checks(type("Machine", (Sum,), {"query": lambda *_: None})).findings == []


def test_system_exit_in_a_query_is_a_valid_error_answer():
    assert check(type("Machine", (Sum,), {"query": raising(SystemExit(0))})).findings == []


@pytest.mark.parametrize("error", [KeyboardInterrupt(), pytest.fail.Exception("a failing test")])
@pytest.mark.parametrize("method", ["apply", "query", "snapshot", "restore", "expire"])
def test_keyboard_interrupt_and_pytest_failures_abort_the_check(method, error):
    called = []

    def ending(*_):
        called.append(method)
        raise error

    with pytest.raises(type(error)) as caught:
        check(type("Machine", (Sum,), {method: ending}))
    assert caught.value is error and called == [method]


def test_the_sigint_handler_is_restored_after_a_check():
    original = signal.getsignal(signal.SIGINT)
    check(Sum, commands=20)
    assert signal.getsignal(signal.SIGINT) is original
    custom = raising(CustomError())
    signal.signal(signal.SIGINT, custom)
    try:
        check(Sum, commands=20)
        assert signal.getsignal(signal.SIGINT) is custom
    finally:
        signal.signal(signal.SIGINT, original)


INTERRUPTED = """
import sys, time
import oarlock, oarlock.testing
sys.path.insert(0, sys.argv[2])
from test_checks import Sum, random_command

class Machine(Sum):
    announced = False
    def apply(self, entry):
        if not Machine.announced:
            Machine.announced = True
            print("running", flush=True)
        if sys.argv[3] == "in a loop":
            while True:
                pass
        return super().apply(entry)

try:
    oarlock.testing.simulate(Machine, random_command, clusters=100000, snapshots_unchecked=True)
finally:
    print(oarlock.debug_counts().bytes, flush=True)
"""


@pytest.mark.parametrize("where", ["anywhere", "in a loop"])
def test_ctrl_c_ends_the_check_at_once(script, where):
    process = script(INTERRUPTED, os.path.dirname(os.path.abspath(__file__)), where)
    assert process.stdout.readline() == "running\n"
    process.send_signal(signal.SIGINT)
    out, err = process.communicate(timeout=TIMEOUT)
    assert process.returncode == -signal.SIGINT and "KeyboardInterrupt" in err and "Exception ignored" not in err
    assert out == "0\n"


def test_blocking_calls_from_a_checked_machine_raise_would_deadlock():
    tried = []

    class Waits(Sum):
        def apply(self, entry):
            if not tried:
                for call in (lambda: check(Sum), lambda: simulate(Sum, random_command), lambda: cluster.propose(b"1"), cluster.settle):
                    with pytest.raises(oarlock.WouldDeadlock):
                        call()
                tried.append(entry)
            return super().apply(entry)

    with oarlock.testing.Cluster(Sum, 1) as cluster:
        check(Waits, commands=20)
        assert tried
        cluster.settle()  # After the check, this thread may block again.


def test_machines_are_released_after_the_check():
    made = []

    class Watched(Sum):
        def __init__(self):
            super().__init__()
            made.append(weakref.ref(self))

    before = oarlock.debug_counts()
    simulate(Watched, random_command, clusters=2, snapshots_unchecked=True)
    gc.collect()
    assert len(made) > 10 and not [machine for machine in made if machine() is not None]
    assert oarlock.debug_counts().bytes == before.bytes


def test_invalid_machines_and_generators_are_refused():
    class NoSnapshots(oarlock.StateMachine):
        def apply(self, entry):
            return None

        def query(self, request):
            return None

    with pytest.raises(TypeError, match="no snapshots"):
        check(NoSnapshots)
    with pytest.raises(TypeError, match="must be an oarlock.StateMachine"):
        check(lambda: 7)
    kinds = iter([Sum, NoSnapshots])
    with pytest.raises(TypeError, match="different optional methods"):
        check(lambda: next(kinds)())
    for command in ([], b"join"):
        with pytest.raises(TypeError, match="list of bytes"):
            check(Sum, command)
    with pytest.raises(TypeError, match="a command must be bytes"):
        check(Sum, lambda rng: "text")
    with pytest.raises(oarlock.UsageError, match="commands"):
        check(Sum, commands=-1)


def test_a_seed_or_count_of_zero_is_refused():
    for name, most in (("seed", 2**64 - 1), ("commands", 1000000)):
        for checks in (check_state_machine, simulate):
            with pytest.raises(oarlock.UsageError, match=f"{name} is 0: it must be from 1 to {most}"):
                checks(Sum, random_command, **{name: 0})
    for name, most in (("clusters", 1000000), ("clusters_from", 2**64 - 1)):
        with pytest.raises(oarlock.UsageError, match=f"{name} is 0: it must be from 1 to {most}"):
            simulate(Sum, random_command, **{name: 0})
    # The seeds overflow, which must not pass as a run of zero clusters.
    with pytest.raises(oarlock.UsageError, match="clusters_from"):
        simulate(Sum, random_command, clusters=2, clusters_from=2**64 - 1)


@pytest.mark.filterwarnings("ignore:This process .* is multi-threaded:DeprecationWarning")
def test_a_check_in_a_forked_child_raises_forked_error():
    check(Sum)  # A child may use the library if its parent has not loaded it.
    pid = os.fork()
    if pid == 0:
        try:
            check(Sum)
        except oarlock.ForkedError:
            os._exit(0)
        os._exit(1)
    assert os.waitpid(pid, 0)[1] == 0


def test_varying_snapshots_need_a_state_hash_or_snapshots_vary():
    class Varies(Sum):
        written = 0

        def snapshot(self, writer):
            super().snapshot(writer)
            Varies.written += 1
            writer.write(b" " * (Varies.written % 3) + b"#")

        def restore(self, reader):
            whole = reader.read()
            if not whole.endswith(b"#"):
                raise ValueError("it ends too early")
            value, due = map(int, whole.split(b".")[0].split())
            self.value, self.due = value, due or None

    class VariesUnhashed(Unhashed, Varies):
        pass

    check(Varies)
    with pytest.raises(CheckFailed, match="set snapshots_vary=True"):
        check(VariesUnhashed)
    report = check(VariesUnhashed, snapshots_vary=True)
    assert any("implement state_hash" in line for line in report.unchecked)

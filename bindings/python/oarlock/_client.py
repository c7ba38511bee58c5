"""A cluster client, for processes that do not run a server."""

from __future__ import annotations

import json
import threading
import warnings
from collections.abc import Callable, Iterable
from typing import Any, Optional, TypeVar, Union

from . import _lifecycle, _operate
from ._admin import AdminCaller
from ._backup import BackupInfo, call_for_backup_info
from ._blocking import BytesLike, forbid_on_machine_thread, run_interruptibly, to_nanoseconds
from ._calls import CallFuture, call_functions
from ._config import Config, Path, as_config, path_bytes
from ._errors import Error, UsageError
from ._feed import Feed, FeedReader
from ._ffi import _abi, _header
from ._locks import Mutex
from ._members import Profile, call_for_profile
from ._operate import CheckResult, UpgradeAction, UpgradeStatus
from ._shards import Shards, ShardSetInfo
from ._status import ReadFrom

T = TypeVar("T")


class _ClientCore:
    """Owns the client's C handle and closes it."""

    def __init__(self, number: int) -> None:
        self.handle = _lifecycle.Handle(number, "client")
        self._lock = Mutex()
        _lifecycle.register(self)

    def close(self) -> None:
        _lifecycle.forbid_after_fork()
        forbid_on_machine_thread("closing a client")
        with self._lock:
            if self.handle.closed:
                return
            number, self.handle.closed = self.handle.number, True
            status = _abi.library().client_free(number)
            if status != 0:
                self.handle.closed = False
                _abi.check(status)
            _lifecycle.unregister(self)

    def close_at_exit(self) -> None:
        self.close()

    def close_in_background(self) -> None:
        try:
            threading.Thread(target=self.close, name="oarlock client close", daemon=True).start()
        except RuntimeError:
            pass  # The interpreter is exiting, and the exit handler will close this object.


def client_flags(sessionless: bool, read_from: ReadFrom) -> int:
    """Returns the flags for the client's C options struct."""
    try:
        chosen = ReadFrom(read_from)
    except ValueError:
        raise UsageError(f"read_from is {read_from!r}: it must be ReadFrom.LEADER or ReadFrom.ANY") from None
    return bool(sessionless) * _header.CLIENT_SESSIONLESS | (chosen is ReadFrom.ANY) * _header.CLIENT_READ_ANY


class Client(AdminCaller):
    """A cluster client, created from a configuration or from a list of server addresses::

        with oarlock.Client("cluster.toml") as client:
            client.propose(b"1", timeout=10)

    The client connects on the first call, finds the leader, and retries each call until its timeout expires. It uses a
    session, so each proposal is executed at most once. With ``sessionless``, the outcome of pending proposals is
    unknown if the connection is lost.

    ``outstanding_max`` (default: 4096) limits the queries in flight, and separately the proposals; further calls wait.
    Unless the client is sessionless, the limit for proposals is rounded up to a multiple of 256, is at most 4096, and
    is 256 while the group is at level 0 of oarlock's rules.

    ``secret`` is a token from ``oarlock secret --client NAME``. The default is the variable OARLOCK_SECRET or
    OARLOCK_SECRET_FILE.

    With certificates, the client needs its own: set ``config["tls.certificate"]`` and ``config["tls.key"]``. If you renew
    these files, the client uses the new ones for its next connection.

    With ``cluster``, the cluster's name or id, the client refuses the servers of other clusters. Without it, the client
    expects the cluster of the configuration, or else that of the first server that responds.

    ``read_from`` selects which servers answer queries. Durations are in seconds; None selects the default.

    The client calls group 1 unless you set ``group``. In a cluster with several groups, membership changes and backups
    then cover all groups, and so do ``upgrade`` and ``verify``.
    """

    def __init__(
        self,
        config: Union[Config, Path, None] = None,
        *,
        servers: Union[str, Iterable[str], None] = None,
        sessionless: bool = False,
        read_from: ReadFrom = ReadFrom.LEADER,
        outstanding_max: int = 0,
        outstanding_bytes_max: int = 0,
        response_bytes_max: int = 0,
        dial_timeout: Optional[float] = None,
        silence_max: Optional[float] = None,
        backoff_min: Optional[float] = None,
        backoff_max: Optional[float] = None,
        close_timeout: Optional[float] = None,
        waiting_bytes_max: int = 0,
        group: int = 0,
        cluster: Optional[str] = None,
        secret: str = "",
    ) -> None:
        def duration(seconds: Optional[float]) -> int:
            return 0 if seconds is None else to_nanoseconds(seconds)

        if servers is not None and not isinstance(servers, str):
            servers = ",".join(servers)
        options = _header.ClientOptions(
            flags=client_flags(sessionless, read_from),
            servers=None if servers is None else _abi.checked_text(servers, "servers"),
            outstanding_max=outstanding_max,
            outstanding_bytes_max=outstanding_bytes_max,
            response_bytes_max=response_bytes_max,
            dial_timeout=duration(dial_timeout),
            silence_max=duration(silence_max),
            backoff_min=duration(backoff_min),
            backoff_max=duration(backoff_max),
            close_timeout=duration(close_timeout),
            waiting_bytes_max=waiting_bytes_max,
            group=group,
            cluster=None if cluster is None else _abi.checked_text(cluster, "cluster"),
            secret=_abi.checked_text(secret, "secret") or None,
        )
        loaded = None if config is None else as_config(config)
        number = _abi.call_for_handle(_abi.library().client_open, None if loaded is None else loaded.handle, _abi.byref(options))
        self._attach(number)

    def _attach(self, number: int) -> None:
        self._functions = call_functions("client_")
        self._core = _ClientCore(number)
        self._handle = self._core.handle

    @classmethod
    def _from_handle(cls, number: int) -> Client:
        """Wraps an existing C client handle."""
        client = cls.__new__(cls)
        client._attach(number)
        return client

    def propose(self, command: BytesLike, timeout: Optional[float] = None) -> bytes:
        """Executes a command at most once, and returns its result."""
        return self._propose(command, timeout)

    def propose_future(self, command: BytesLike, timeout: Optional[float] = None) -> CallFuture:
        """Like ``propose``, but returns a future."""
        return self._propose_future(command, timeout)

    def propose_indexed(self, command: BytesLike, timeout: Optional[float] = None) -> tuple[bytes, int]:
        """Like ``propose``, but returns the result and the log index at which a feed delivers the command. In rare
        cases the index of a retried command is not known, and is 0; see docs/build/feed.md."""
        return self._propose_indexed(command, timeout)

    def feed(self, start: int, timeout: Optional[float] = None, *, chain: int = 0, snapshots: bool = False, undone: bool = False) -> Feed:
        """Returns an iterator over the executed commands from the log index ``start``, or from ``Feed.NOW``. It waits
        for new commands, and moves to another server after a failure, with no gap and no repeat::

            for item in client.feed(last_handled + 1):
                handle(item)

        ``timeout`` limits the wait for each item. Pass the ``chain`` of the last handled item to get FeedHistoryLost if
        the group has lost that item.

        Servers do not keep their log for a reader: a reader that is too late gets FeedGone. With ``snapshots``, it gets
        the whole state instead, and also after a rollback and as the first item from ``Feed.NOW``.

        The feed omits the calls that were refused and undone, unless ``undone`` is true.
        """
        return Feed(self._feed_reader(start, chain, snapshots, undone), timeout)

    def _feed_reader(self, start: int, chain: int, snapshots: bool, undone: bool) -> FeedReader:
        return FeedReader(self, _abi.library().client_feed, start, chain, snapshots, undone)

    def profile(self, server_id: int = 0, timeout: Optional[float] = None) -> Profile:
        """Returns the name and the tags of a member, or of the leader if ``server_id`` is 0. Raises NoLeader if no
        leader is known, and NotFound if no member has the id."""
        function, member = _abi.library().client_profile, _abi.checked_int(server_id, "server_id")
        return self._run_blocking(lambda: call_for_profile(function, self._handle.number, member, to_nanoseconds(timeout)))

    def barrier(self, timeout: Optional[float] = None) -> None:
        """Waits until the leader has executed everything that was acknowledged before the call."""
        self._run_blocking(lambda: _abi.check(_abi.library().client_barrier(self._handle.number, to_nanoseconds(timeout))))

    def backup(
        self,
        path: Path,
        timeout: Optional[float] = None,
        *,
        history: bool = False,
        server: int = 0,
        full_speed: bool = False,
        force: bool = False,
        partial: bool = False,
    ) -> BackupInfo:
        """Writes a backup of the cluster to a file. The backup includes every write acknowledged before the call. The
        file appears at ``path`` only once it is complete and durable. Pass it to ``oarlock.restore`` to create the
        first server of a new cluster.

        ``server`` is the id of the server to copy from; the default is the most up-to-date follower. With
        ``history``, the backup contains the server's oldest usable snapshot and all later log entries, so you can
        restore any state since that snapshot.

        The backup yields to writes, so it can take 16 times as long on a busy cluster; ``full_speed`` turns that off.
        It replaces only an older backup of the same cluster and group, unless ``force`` is true.

        The backup holds every group, unless the client has chosen one. A group that cannot be backed up fails it. With
        ``partial``, such a group is left out, and ``oarlock backup --info`` lists it. ``partial`` also accepts a state that
        differs or is in doubt, which then does not count as the last good backup.
        """
        flags = (_header.BACKUP_HISTORY if history else 0) | (_header.BACKUP_FULL_SPEED if full_speed else 0) | (_header.BACKUP_FORCE if force else 0)
        options = _header.BackupOptions(flags=flags | (_header.BACKUP_PARTIAL if partial else 0), server=server)
        function, name = _abi.library().client_backup_with, path_bytes(path)
        return self._run_blocking(lambda: call_for_backup_info(function, self._handle.number, options, name, to_nanoseconds(timeout)))

    def upgrade(self, action: UpgradeAction = UpgradeAction.SHOW, timeout: Optional[float] = None) -> UpgradeStatus:
        """Has the leader perform an action, and returns the status afterwards. Every action is safe to repeat.
        Raises UpgradeError if the leader refuses the action. Like the next three methods, it waits up to 15 s for a
        leader.

        Unless the client names a group, ``upgrade`` and ``verify`` cover all groups and shards, and combine the results
        as docs/build/shards.md describes."""
        return self._run_blocking(lambda: _operate.upgrade(self._handle.number, action, to_nanoseconds(timeout)))

    def verify(self, timeout: Optional[float] = None, *, dismiss: bool = False) -> CheckResult:
        """Compares the replicas now. Neither a difference nor an unreachable member is an error: check
        ``CheckResult.agrees``. ``dismiss`` first ends the reports of different results and restores, which no check can
        end."""
        return self._run_blocking(lambda: _operate.verify(self._handle.number, dismiss, to_nanoseconds(timeout)))

    def replace_state(self, server_id: int, timeout: Optional[float] = None) -> None:
        """Replaces the state of a server that differs with the leader's, which a majority must share. The server keeps
        a copy of its old state. Call ``verify`` afterwards: it ends the quarantine."""
        self._call_about_server(_abi.library().client_replace_state, server_id, timeout)

    def release_quarantine(self, server_id: int, timeout: Optional[float] = None) -> None:
        """Makes a quarantined server serve again, although its state differs from the majority's. That state can then
        spread to other servers through snapshots."""
        self._call_about_server(_abi.library().client_release_quarantine, server_id, timeout)

    def create_shards(
        self, name: str, timeout: Optional[float] = None, *, kind: str, count: int = 256, replicas: int = 3
    ) -> Shards[Client]:
        """Creates a shard set, and returns it when all its shards work. It is safe to repeat, also at every start and
        after a timeout. The servers must have ``kind`` among their ``kinds``.

        The options cannot be changed later. ``count`` is at most 16,384: choose at least ten shards for each server that
        you may ever have. ``replicas`` is 3 or 5. Raises ShardsExist if the set exists with other options, and
        PlacementError if the servers cannot hold it.
        """
        options = _header.ShardOptions(
            kind=_abi.checked_text(kind, "kind"),
            count=_abi.checked_int(count, "count", 1, 16384),
            replicas=_abi.checked_int(replicas, "replicas", 1),
        )
        return self._open_shards(_abi.library().client_create_shards, name, options, to_nanoseconds(timeout))

    def shards(self, name: str, timeout: Optional[float] = None) -> Shards[Client]:
        """Returns an existing shard set. Raises NoShards if there is none with this name."""
        return self._open_shards(_abi.library().client_shards, name, to_nanoseconds(timeout))

    def _open_shards(self, function: Any, name: str, *arguments: Any) -> Shards[Client]:
        text, options = _abi.checked_text(name, "name"), _header.ShardOptions()

        def open_set() -> tuple[int, ShardSetInfo]:
            handle = _abi.call_for_handle(function, self._handle.number, text, *arguments)
            _abi.check(_abi.library().shards_options(handle, options))
            return handle, ShardSetInfo(name, options.kind.decode(), options.count, options.replicas)

        handle, info = self._run_blocking(open_set)
        return Shards(info, lambda number: _ShardClient(self, handle, number))

    def list_shards(self, timeout: Optional[float] = None) -> list[ShardSetInfo]:
        """Returns the cluster's shard sets, sorted by name."""
        sets = self._call_for_json(_abi.library().client_list_shards_json, timeout)
        return [ShardSetInfo(found["name"], found["kind"], found["count"], found["replicas"]) for found in sets]

    def delete_shards(self, name: str, timeout: Optional[float] = None) -> None:
        """Deletes a shard set with all its data. This cannot be undone. Raises NoShards if there is no such set."""
        text, nanos = _abi.checked_text(name, "name"), to_nanoseconds(timeout)
        self._run_blocking(lambda: _abi.check(_abi.library().client_delete_shards(self._handle.number, text, nanos)))

    def drain(self, server_id: int, timeout: Optional[float] = None) -> None:
        """Moves all shards away from a server, and returns when it can be removed. Raises PlacementError if too few
        servers would remain. After a timeout, the shards keep moving: repeat the call, or call ``cancel_drain``."""
        self._call_about_server(_abi.library().client_drain, server_id, timeout)

    def cancel_drain(self, server_id: int, timeout: Optional[float] = None) -> None:
        """Lets a server take shards again."""
        self._call_about_server(_abi.library().client_cancel_drain, server_id, timeout)

    def balance(self, timeout: Optional[float] = None) -> None:
        """Waits until no shard is left to move, for example after a server has joined."""
        self._run_blocking(lambda: _abi.check(_abi.library().client_balance(self._handle.number, to_nanoseconds(timeout))))

    def bootstrap(self, timeout: Optional[float] = None) -> None:
        """Lets the empty servers of a list begin their cluster, and returns when it exists. Servers that are not all on
        loopback wait for this call or for ``oarlock bootstrap``. Raises MemberExists if the cluster already exists. After a
        timeout, it is safe to repeat the call.

        Never call it at every start: servers whose disks are not mounted would begin a second, empty cluster."""
        self._run_blocking(lambda: _abi.check(_abi.library().client_bootstrap(self._handle.number, to_nanoseconds(timeout))))

    def _call_about_server(self, function: Any, server_id: int, timeout: Optional[float]) -> None:
        server, nanos = _abi.checked_int(server_id, "server_id", 1), to_nanoseconds(timeout)
        self._run_blocking(lambda: _abi.check(function(self._handle.number, server, nanos)))

    def status(self, timeout: Optional[float] = None) -> dict[str, Any]:
        """Returns the status of the server that the client is connected to."""
        status: dict[str, Any] = self._call_for_json(_abi.library().client_status_json, timeout)
        return status

    @property
    def seen(self) -> int:
        """The highest log index reflected in any response to this client, or 0. A different client can pass this value
        to ``Consistency.bounded(min_index=...)`` to read a state that is at least as recent."""
        try:
            return _abi.call_for_number(_abi.library().client_seen, self._handle.number)
        except Error as error:
            raise self._handle.translate_error(error)

    def close(self) -> None:
        """Closes the client. Pending calls fail with Closed, except that a proposal or a change of members or leader
        fails with UnknownOutcome if it was already sent."""
        self._core.close()

    def _call_for_json(self, function: Any, timeout: Optional[float]) -> Any:
        return json.loads(self._run_blocking(lambda: _abi.call_for_text(function, self._handle.number, to_nanoseconds(timeout))))

    def _run_blocking(self, wait: Callable[[], T]) -> T:
        forbid_on_machine_thread("waiting for a client")
        try:
            return run_interruptibly(wait)
        except Error as error:
            raise self._handle.translate_error(error)

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __del__(self) -> None:
        core = getattr(self, "_core", None)
        if core is not None and not core.handle.closed and not _lifecycle.is_forked_child():
            warnings.warn(f"unclosed oarlock.{type(self).__name__}", ResourceWarning, source=self, stacklevel=2)
            core.close_in_background()

    def __reduce__(self) -> Any:
        raise _lifecycle.pickling_error(self)


class _ShardClient(Client):
    """The client of one shard. It keeps the client of its set alive, and is closed with it."""

    def __init__(self, parent: Client, shards: int, number: int) -> None:
        self._parent, self._functions = parent, parent._functions
        try:
            self._handle = _lifecycle.BorrowedHandle(_abi.call_for_handle(_abi.library().shards_client, shards, number), parent._handle)
        except Error as error:
            raise parent._handle.translate_error(error)

    def close(self) -> None:
        """Does nothing: close the client of the set."""

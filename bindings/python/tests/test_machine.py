"""The calls that a server makes to its state machine, and the handling of the machine's failures."""

from __future__ import annotations

import threading
import time

import pytest
from conftest import TIMEOUT, Counter

import oarlock
import oarlock.testing

EXCEPTIONS = [ValueError, SystemExit, KeyboardInterrupt, GeneratorExit, MemoryError, StopIteration, oarlock.QueryError, oarlock.Closed]


class Scripted(Counter):
    """A counter whose methods a test can replace."""

    def __init__(self, **methods):
        super().__init__()
        self.methods = methods

    def apply(self, entry):
        return self.methods.get("apply", super().apply)(entry)

    def query(self, request):
        return self.methods.get("query", super().query)(request)

    def snapshot(self, writer):
        return self.methods.get("snapshot", super().snapshot)(writer)


def raising(exception):
    def method(*_):
        raise exception("it broke here")

    return method


def test_entries_carry_index_term_time_and_command(serve):
    seen = []
    server = serve(Scripted(apply=seen.append))
    for command in (b"one", b"", bytes(range(256)) * 1000):
        assert server.propose(command, timeout=TIMEOUT) == b""
    assert [e.command for e in seen] == [b"one", b"", bytes(range(256)) * 1000]
    assert all(isinstance(e, oarlock.Entry) and e.term > 0 for e in seen)
    assert [e.index for e in seen] == sorted({e.index for e in seen})
    assert [e.time for e in seen] == sorted(e.time for e in seen)


def test_batches_come_in_order_and_every_result_goes_to_its_proposer(serve):
    class Batched(oarlock.StateMachine):
        sizes: list[int] = []

        def apply_batch(self, entries):
            self.sizes.append(len(entries))
            return [None if e.command == b"nothing" else b"<" + e.command + b">" for e in entries]

        def query(self, request):
            return None

    server = serve(Batched())
    futures = [server.propose_future(str(i).encode()) for i in range(2000)]
    assert [f.result(TIMEOUT) for f in futures] == [f"<{i}>".encode() for i in range(2000)]
    assert server.propose(b"nothing") == b"" and server.query(b"") == b""
    assert max(Batched.sizes) > 1


@pytest.mark.parametrize(("longest", "many"), [(None, False), (20, True)])
def test_a_small_result_bytes_max_allows_larger_batches(make_config, longest, many):
    class GatedCounter(Counter):
        result_bytes_max = longest
        opened, batches = threading.Event(), []

        def apply_batch(self, entries):
            self.batches.append(len(entries))
            assert self.opened.wait(TIMEOUT)
            return [self.apply(entry) for entry in entries]

    with oarlock.Server(config := make_config(), 1, GatedCounter()) as server, oarlock.Client(config) as client:
        futures = [client.propose_future(b"1") for _ in range(201)]
        end = time.monotonic() + TIMEOUT
        while server.group_info().commit_index < 203:  # The log also holds the leader's first entry and the session's.
            assert time.monotonic() < end
            time.sleep(0.01)
        GatedCounter.opened.set()
        assert [int(future.result(TIMEOUT)) for future in futures] == list(range(1, 202))
    assert sum(GatedCounter.batches) == 201 and (max(GatedCounter.batches) > 16) == many, GatedCounter.batches


def test_a_result_above_result_bytes_max_stops_the_replica(serve):
    class Wrong(Counter):
        result_bytes_max = 1

    server = serve(Wrong())
    assert server.propose(b"9", TIMEOUT) == b"9"
    with pytest.raises(oarlock.UnknownOutcome):
        server.propose(b"1", TIMEOUT)
    with pytest.raises(oarlock.Fenced, match="longer than ResultBytesMax"):
        server.query(b"", TIMEOUT)


def test_command_error_becomes_the_result_and_the_replica_keeps_running(serve):
    def apply(entry):
        if entry.command == b"no":
            raise oarlock.CommandError("not today")
        return bytearray(b"fine")

    server = serve(Scripted(apply=apply))
    assert server.propose(b"no", TIMEOUT) == b"not today"
    assert server.propose(b"yes", TIMEOUT) == b"fine"


@pytest.mark.parametrize("exception", EXCEPTIONS)
def test_any_exception_in_apply_stops_the_replica_and_callers_get_the_traceback(serve, exception):
    server = serve(Scripted(apply=raising(exception)))
    with pytest.raises(oarlock.UnknownOutcome) as caught:
        server.propose(b"1", timeout=TIMEOUT)
    text = str(caught.value)
    assert caught.value.cause == oarlock.Status.ERR_STATE_MACHINE and caught.value.maybe_committed
    assert "Traceback (most recent call last)" in text and "test_machine.py" in text and exception.__name__ in text
    assert "it broke here" in text and "_worker.py" not in text
    for call in (lambda: server.wait_stopped(TIMEOUT), lambda: server.propose(b"1", TIMEOUT), lambda: server.query(b"", TIMEOUT)):
        with pytest.raises(oarlock.StateMachineError, match="it broke here") as caught_later:
            call()
        assert caught_later.value.fatal and not caught_later.value.maybe_committed
    assert server.group_info().fenced
    server.close()
    with pytest.raises(oarlock.StateMachineError, match="it broke here"):
        server.wait_stopped()


@pytest.mark.parametrize("result", ["a text", 7, ["a"], object()])
def test_a_result_that_is_not_bytes_stops_the_replica(serve, result):
    server = serve(Scripted(apply=lambda entry: result))
    with pytest.raises(oarlock.UnknownOutcome, match=f"apply returned {type(result).__name__}, but must return bytes"):
        server.propose(b"1", timeout=TIMEOUT)


def test_a_batch_with_too_few_results_stops_the_replica(serve):
    class Short(Counter):
        def apply_batch(self, entries):
            return []

    with pytest.raises(oarlock.UnknownOutcome, match="apply_batch returned 0 results for 1 entries"):
        serve(Short()).propose(b"1", timeout=TIMEOUT)


@pytest.mark.parametrize("exception", EXCEPTIONS)
def test_any_exception_in_query_fails_only_that_query(serve, exception):
    server = serve(Scripted(query=raising(exception)))
    with pytest.raises(oarlock.QueryError, match="it broke here") as caught:
        server.query(b"1", timeout=TIMEOUT)
    assert "Traceback" not in str(caught.value)
    assert exception is oarlock.QueryError or f"{exception.__name__}: it broke here (test_machine.py, line" in str(caught.value)
    with pytest.raises(oarlock.QueryError, match="query returned str, but must return bytes"):
        server._core._threads[0]._machines[1].methods["query"] = lambda request: "text"
        server.query(b"1", timeout=TIMEOUT)
    assert server.propose(b"3", timeout=TIMEOUT) == b"3"


@pytest.mark.parametrize("exception", EXCEPTIONS)
def test_any_exception_in_snapshot_is_reported_and_the_server_keeps_running(serve, exception):
    server = serve(Scripted(snapshot=raising(exception)))
    server.propose(b"1", TIMEOUT)
    with server.events() as events:
        with pytest.raises(oarlock.SnapshotError, match="it broke here"):
            server.snapshot(timeout=TIMEOUT)
        while "it broke here" not in events.next(timeout=TIMEOUT).text:
            pass
    assert server.propose(b"1", TIMEOUT) == b"2"


class SlowSnapshot(Counter):
    """Writes a large snapshot on the second thread, once the test sets `may_write`."""

    def __init__(self):
        super().__init__()
        self.may_write = threading.Event()
        self.restored = None

    def prepare_snapshot(self):
        return self.value

    def write_snapshot(self, prepared, writer):
        self.may_write.wait(TIMEOUT)
        for _ in range(300):
            writer.write(b"%08d" % prepared)
            writer.write(memoryview(bytes(10_000)))

    def restore(self, reader):
        self.value = int(reader.read(8))
        self.restored = 8 + len(reader.read())


def test_commands_continue_while_a_snapshot_is_written(make_config):
    config = make_config(kind="pebble")
    machine = SlowSnapshot()
    with oarlock.Server(config, 1, machine) as server:
        server.wait_ready(TIMEOUT)
        server.propose(b"7", TIMEOUT)
        with pytest.raises(oarlock.Pending) as caught:
            server.snapshot(timeout=0.5)
        assert isinstance(caught.value, TimeoutError)
        assert server.propose(b"1", TIMEOUT) == b"8"  # The snapshot is still being written.
        machine.may_write.set()
        server.snapshot(timeout=TIMEOUT)
        assert server.group_info().snapshot_index > 0
    again = SlowSnapshot()
    with oarlock.Server(config, 1, again) as server:
        server.wait_ready(TIMEOUT)
        assert server.query(b"", TIMEOUT) == b"8"
        assert again.restored == 300 * 10_008


def test_the_plain_snapshot_method_captures_one_point_in_time(make_config):
    config = make_config(kind="pebble")
    with oarlock.Server(config, 1, Counter()) as server:
        server.wait_ready(TIMEOUT)
        for i in range(20):
            server.propose_future(b"1")
        server.snapshot(TIMEOUT)
        server.propose(b"1", TIMEOUT)
    with oarlock.Server(config, 1, Counter()) as server:
        server.wait_ready(TIMEOUT)
        assert server.query(b"", TIMEOUT) == b"21"


@pytest.mark.parametrize("exception", EXCEPTIONS)
def test_any_exception_in_restore_stops_the_replica(make_config, exception):
    config = make_config(kind="pebble")
    with oarlock.Server(config, 1, Counter()) as server:
        server.wait_ready(TIMEOUT)
        server.propose(b"1", TIMEOUT)
        server.snapshot(TIMEOUT)

    class Broken(Counter):
        restore = raising(exception)

    with oarlock.Server(config, 1, Broken()) as server:
        with pytest.raises(oarlock.StateMachineError, match="it broke here") as caught:
            server.wait_ready(TIMEOUT)
        assert "Traceback" in str(caught.value)


class Timer(Counter):
    """Adds 100 to the counter one second of cluster time after the last command."""

    due = None

    def apply(self, entry):
        self.due = entry.time + 10**9
        return super().apply(entry)

    def next_due(self):
        return self.due

    def expire(self, index, time):
        self.value += 100
        self.due = None

    def state_hash(self):
        return self.value


def test_a_due_timer_fires(serve):
    server = serve(Timer())
    assert server.propose(b"1", TIMEOUT) == b"1"
    end = time.monotonic() + TIMEOUT
    while server.query(b"", TIMEOUT) != b"101":
        assert time.monotonic() < end
        time.sleep(0.02)


@pytest.mark.parametrize("exception", EXCEPTIONS)
def test_any_exception_in_expire_stops_the_replica(serve, exception):
    class Broken(Timer):
        expire = raising(exception)

        def apply(self, entry):
            self.due = entry.time + 1
            return b""

    server = serve(Broken())
    try:
        server.propose(b"1", TIMEOUT)
    except oarlock.UnknownOutcome:
        pass  # The replica may stop before it has sent the result.
    with pytest.raises(oarlock.StateMachineError, match="it broke here"):
        server.wait_stopped(TIMEOUT)


@pytest.mark.parametrize(
    ("due", "text"), [(1.5, "next_due returned float, but must return an int"), (2**63, "the result of next_due is 9223372036854775808: it must be")]
)
def test_an_invalid_next_due_result_stops_the_replica(make_config, due, text):
    class Broken(Timer):
        def next_due(self):
            return due

    with oarlock.Server(make_config(), 1, Broken()) as server, pytest.raises(oarlock.StateMachineError, match=text):
        server.wait_stopped(TIMEOUT)
    with pytest.raises(Exception, match=text):
        oarlock.testing.check_state_machine(Broken, [b"1"])


def test_machines_without_required_methods_are_refused(make_config):
    class NoQuery(oarlock.StateMachine):
        def apply(self, entry):
            return None

    class NoRestore(NoQuery):
        def query(self, request):
            return None

        def snapshot(self, writer):
            pass

    config = make_config()
    with pytest.raises(TypeError, match="NoQuery lacks query"):
        oarlock.Server(config, 1, NoQuery())
    with pytest.raises(TypeError, match="NoRestore lacks restore"):
        oarlock.Server(config, 1, NoRestore())
    with pytest.raises(TypeError, match="must be an oarlock.StateMachine, not object"):
        oarlock.Server(config, 1, object())


def test_a_machine_may_use_futures_but_not_blocking_calls(serve):
    errors, futures = [], []

    def apply(entry):
        if entry.command != b"ask":
            return entry.command
        future = server.propose_future(b"from inside")
        futures.append(future)
        calls = (
            server.close, server.barrier, server.snapshot, server.status, server.group_info, server.wait_ready,
            lambda: server.propose(b"1"), lambda: server.propose(b"1", timeout=0), lambda: server.query(b""), future.result,
            server.open_session, lambda: server.events().next(), server.start, lambda: oarlock.format(config, 1),
        )  # fmt: skip
        for call in calls:
            try:
                call()
            except oarlock.WouldDeadlock as error:
                errors.append(str(error))
            except Exception as error:
                errors.append(f"{call}: {error!r}")
        return b"asked"

    config = oarlock.Config()
    server = serve(Scripted(apply=apply))
    assert server.propose(b"ask", TIMEOUT) == b"asked"
    assert len(errors) == 14 and not [s for s in errors if s.startswith("<")], errors
    assert futures[0].result(TIMEOUT) == b"from inside"
    assert server.propose(b"more", TIMEOUT) == b"more"

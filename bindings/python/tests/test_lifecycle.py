"""Process events: exit, fork, signals, garbage collection, pickling, and closing while other threads wait."""

from __future__ import annotations

import gc
import os
import pickle
import signal
import threading
import time
import warnings
from pathlib import Path

import pytest
from conftest import TIMEOUT, Counter, wait_until

import oarlock

SETUP = """
import os, pathlib, sys, threading, time
import oarlock
from conftest import TIMEOUT, Counter, new_config
config = new_config(pathlib.Path(sys.argv[1]), timing_close_timeout="1s")

def proposing(server):
    while True:
        try:
            server.propose(b"1")
        except oarlock.Error:
            return
"""


def expect_exit(process, code):
    """Waits for a process, checks its exit status, and returns its stdout and stderr."""
    out, err = process.communicate(timeout=TIMEOUT)
    assert process.returncode == code, (process.returncode, out, err)
    assert "Fatal Python error" not in err and "panic" not in err, err
    return out, err


# ---- Exit ----


@pytest.mark.parametrize(
    ("end", "code"), [("", 0), ("sys.exit(3)", 3), ("raise ValueError('no')", 1), ("os.kill(os.getpid(), 2); time.sleep(5)", -2)]
)
def test_open_servers_with_busy_threads_are_closed_at_exit(script, end, code):
    process = script(
        SETUP
        + f"""
server = oarlock.Server(config, 1, Counter()).start()
server.wait_ready(TIMEOUT)
client = oarlock.Client(config)
client.propose(b"1")
events = server.events()
for target in [proposing] * 8:
    threading.Thread(target=target, args=(server,), daemon=True).start()
threading.Thread(target=list, args=(server.events(),), daemon=True).start()
futures = [server.propose_future(b"1") for _ in range(1000)]
print("exits")
{end}
"""
    )
    out, err = expect_exit(process, code)
    assert "exits" in out and "ResourceWarning" not in err


def test_a_stuck_machine_does_not_prevent_exit(script):
    process = script(
        SETUP
        + """
stuck = threading.Event()
class Stuck(Counter):
    def apply(self, entry):
        stuck.set()
        threading.Event().wait()
server = oarlock.Server(config, 1, Stuck()).start()
server.wait_ready(TIMEOUT)
server.propose_future(b"1")
assert stuck.wait(TIMEOUT)
sys.exit(4)
"""
    )
    expect_exit(process, 4)


def test_importing_the_package_does_not_load_the_library(script):
    process = script("import oarlock\nfrom oarlock._ffi import _abi\nimport atexit\nassert not _abi.is_loaded()\n")
    expect_exit(process, 0)


# ---- Signals ----


@pytest.mark.parametrize(
    "wait",
    [
        "oarlock.Client(servers='127.0.0.1:1').propose(b'1')",
        "oarlock.Client(servers='127.0.0.1:1').query(b'1', timeout=3600)",
        "oarlock.Client(servers='127.0.0.1:1').propose_future(b'1').result()",
        "oarlock.Client(servers='127.0.0.1:1').barrier()",
        "minority.start().wait_ready()",
        "minority.start().wait_stopped(3600)",
        "list(minority.start().events())",
        "list(minority.start().events() for _ in [0]) and minority.events().next(3600)",
    ],
)
def test_ctrl_c_interrupts_every_wait(script, wait):
    process = script(
        SETUP
        + f"""
minority = oarlock.Server(new_config(pathlib.Path(sys.argv[1]), 3), 1, Counter())
print("waits", flush=True)
{wait}
print("did not wait")
"""
    )
    assert process.stdout.readline() == "waits\n"
    time.sleep(0.3)
    process.send_signal(signal.SIGINT)
    out, err = expect_exit(process, -2)
    assert "KeyboardInterrupt" in err and not out, (out, err)


def test_a_server_stays_usable_after_ctrl_c(script):
    process = script(
        SETUP
        + """
class Slow(Counter):
    release = threading.Event()
    def apply(self, entry):
        self.release.wait()
        return super().apply(entry)
with oarlock.Server(config, 1, Slow()) as server:
    server.wait_ready(TIMEOUT)
    try:
        print("waits", flush=True)
        server.propose(b"1")
    except KeyboardInterrupt:
        print("interrupted")
    Slow.release.set()
    print(server.propose(b"1", TIMEOUT))
print(oarlock.debug_counts().calls)
"""
    )
    assert process.stdout.readline() == "waits\n"
    time.sleep(0.3)
    process.send_signal(signal.SIGINT)
    assert expect_exit(process, 0)[0].split("\n") == ["interrupted", "b'2'", "0", ""]


# ---- Fork ----

IN_CHILD = """
def in_child():
    def error_of(call):
        try:
            return repr(call())
        except BaseException as error:
            return type(error).__name__
    calls = [lambda: server.propose(b"1"), lambda: server.propose_future(b"1"), lambda: server.query(b""), server.barrier, server.status,
             server.close, server.start, server.events, server.wait_ready, server.wait_stopped, oarlock.Config, future.result,
             lambda: client.propose(b"1"), client.close, lambda: oarlock.Server(config, 1, Counter()), server.session,
             lambda: oarlock.Client(servers="a:1"), oarlock.debug_counts, lambda: next(events)]
    errors = [error_of(call) for call in calls]
    assert errors == ["ForkedError"] * len(calls), errors

server = oarlock.Server(config, 1, Counter()).start()
server.wait_ready(TIMEOUT)
client, events, future = oarlock.Client(config), server.events(), server.propose_future(b"1")
client.propose(b"1")
for _ in range(4):
    threading.Thread(target=proposing, args=(server,), daemon=True).start()
"""


def test_a_forked_child_gets_forked_error_and_exits_normally(script):
    process = script(
        SETUP
        + "import warnings; warnings.simplefilter('ignore', DeprecationWarning)\n"
        + IN_CHILD
        + """
for _ in range(5):
    child = os.fork()
    if child == 0:
        in_child()
        sys.exit(7)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 7
assert int(server.propose(b"1", TIMEOUT)) > 2
print("parent goes on")
"""
    )
    out, err = expect_exit(process, 0)
    assert out == "parent goes on\n" and not err


def test_a_child_forked_in_a_state_machine_gets_forked_error(script):
    process = script(
        SETUP
        + """
class Forks(Counter):
    def apply(self, entry):
        child = os.fork()
        if child == 0:
            for call in (lambda: server.propose(b"1"), server.barrier, server.close, lambda: server.query(b""), future.result):
                try:
                    call()
                    os._exit(1)
                except oarlock.ForkedError:
                    pass
                except BaseException as error:
                    print(type(error), error, flush=True)
                    os._exit(2)
            os._exit(7)
        return b"%d" % os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
server = oarlock.Server(config, 1, Forks()).start()
server.wait_ready(TIMEOUT)
from oarlock._calls import CallFuture
future = CallFuture()
print(server.propose(b"1", TIMEOUT).decode())
"""
    )
    assert expect_exit(process, 0)[0] == "7\n"


def test_multiprocessing_works_with_spawn_and_raises_with_fork(script):
    process = script(
        "import warnings; warnings.simplefilter('ignore', DeprecationWarning)\n"
        "import multiprocessing\n"
        "def versions():\n    import oarlock; assert oarlock.version() and oarlock.Config().members == []\n"
        "if __name__ == '__main__':\n    exec(open(__import__('sys').argv[1] + '/main.py').read())\n"
    )
    process.kill()
    text = SETUP + IN_CHILD + """
for method, target in (("fork", in_child), ("spawn", versions)):
    child = multiprocessing.get_context(method).Process(target=target)
    child.start()
    child.join(TIMEOUT)
    assert child.exitcode == 0, (method, child.exitcode)
print("fine")
"""
    folder = process.args[4]
    with open(f"{folder}/main.py", "w") as file:
        file.write(text)
    with open(process.args[3]) as file:
        again = script(file.read())
    assert expect_exit(again, 0)[0] == "fine\n"


# ---- Garbage collection and pickling ----


def test_garbage_collection_closes_servers_and_clients_with_a_warning(make_config):
    before = oarlock.debug_counts()
    server = oarlock.Server(make_config(), 1, Counter()).start()
    server.wait_ready(TIMEOUT)
    client = oarlock.Client(servers="127.0.0.1:1")
    with pytest.warns(ResourceWarning, match="unclosed"):
        del server
        gc.collect()
    with pytest.warns(ResourceWarning, match="unclosed"):
        del client
        gc.collect()
    wait_until(lambda: oarlock.debug_counts()[2:4] == before[2:4])
    wait_until(lambda: not [t for t in threading.enumerate() if t.name.startswith("oarlock server")])


def test_a_closed_server_does_not_warn(make_config):
    with warnings.catch_warnings():
        warnings.simplefilter("error")
        server = oarlock.Server(make_config(), 1, Counter())
        server.close()
        server.close()
        del server
        gc.collect()


def test_open_objects_cannot_be_pickled(serve):
    server = serve(Counter())
    with oarlock.Client(servers="127.0.0.1:1") as client, server.events() as events, server.session(TIMEOUT) as session:
        for thing in (server, client, events, session):
            with pytest.raises(TypeError, match=f"an oarlock.{type(thing).__name__} cannot be pickled"):
                pickle.dumps(thing)


# ---- Closing ----


def test_closing_a_server_wakes_all_waiting_threads(make_config):
    class Slow(Counter):
        def apply_batch(self, entries):
            time.sleep(0.02)
            return super().apply_batch(entries)

    server = oarlock.Server(make_config(), 1, Slow()).start()
    server.wait_ready(TIMEOUT)
    errors = []

    def use(i):
        calls = (lambda: server.propose(b"1"), lambda: server.query(b""), lambda: server.propose_future(b"1").result(),
                 server.barrier, server.group_info, server.status)  # fmt: skip
        try:
            while True:
                calls[i % len(calls)]()
        except BaseException as error:
            errors.append(error)

    threads = [threading.Thread(target=use, args=(i,)) for i in range(64)]
    for thread in threads:
        thread.start()
    time.sleep(0.3)
    closers = [threading.Thread(target=server.close) for _ in range(4)]
    for thread in closers + threads:
        if not thread.is_alive() and thread in closers:
            thread.start()
    for thread in closers + threads:
        thread.join(TIMEOUT)
        assert not thread.is_alive()
    assert len(errors) == 64
    unexpected = [e for e in errors if not isinstance(e, (oarlock.Closed, oarlock.UnknownOutcome))]
    assert not unexpected, unexpected


def test_close_names_the_stuck_component_and_can_be_retried(make_config):
    class Stuck(Counter):
        entered, release = threading.Event(), threading.Event()

        def apply(self, entry):
            self.entered.set()
            self.release.wait(TIMEOUT)

    server = oarlock.Server(make_config(timing_close_timeout="200ms"), 1, Stuck()).start()
    server.wait_ready(TIMEOUT)
    future = server.propose_future(b"1")
    assert Stuck.entered.wait(TIMEOUT)
    with pytest.raises(oarlock.Error) as caught:
        server.close()
    assert "apply" in str(caught.value) or "work" in str(caught.value) or "machine" in str(caught.value)
    Stuck.release.set()
    server.close()
    assert isinstance(future.exception(TIMEOUT), (oarlock.UnknownOutcome, type(None)))


def test_ctrl_c_interrupts_closing_a_stuck_server(script):
    process = script(
        SETUP.replace('"1s"', '"1h"')
        + """
class Stuck(Counter):
    entered, release = threading.Event(), threading.Event()
    def apply(self, entry):
        self.entered.set()
        self.release.wait()
server = oarlock.Server(config, 1, Stuck()).start()
server.wait_ready(TIMEOUT)
server.propose_future(b"1")
assert Stuck.entered.wait(TIMEOUT)
try:
    print("closing", flush=True)
    server.close()
except KeyboardInterrupt:
    print("interrupted", flush=True)
Stuck.release.set()
server.close()
"""
    )
    assert process.stdout.readline() == "closing\n"
    time.sleep(0.3)
    process.send_signal(signal.SIGINT)
    assert expect_exit(process, 0)[0] == "interrupted\n"


def test_a_hung_log_handler_blocks_neither_proposals_nor_close(make_config):
    import logging

    release, returned = threading.Event(), threading.Event()

    class Hangs(logging.Handler):
        def emit(self, record):
            release.wait(TIMEOUT)
            returned.set()

    handler = Hangs()
    logger = logging.getLogger("oarlock")
    level = logger.level
    logger.addHandler(handler)
    logger.setLevel(logging.DEBUG)
    try:
        server = oarlock.Server(make_config(), 1, Counter(), log="debug").start()
        server.wait_ready(TIMEOUT)
        assert server.propose(b"1", TIMEOUT) == b"1"
        server.close()
        assert not returned.is_set()
    finally:
        release.set()
        logger.removeHandler(handler)
        logger.setLevel(level)


def test_a_log_handler_may_close_its_server(make_config):
    import logging

    done = threading.Event()

    class Closes(logging.Handler):
        def emit(self, record):
            if not done.is_set():
                done.set()
                server.close()

    handler = Closes()
    logging.getLogger("oarlock").addHandler(handler)
    level = logging.getLogger("oarlock").level
    logging.getLogger("oarlock").setLevel(logging.DEBUG)
    try:
        server = oarlock.Server(make_config(), 1, Counter(), log="debug").start()
        assert done.wait(TIMEOUT)
        server.close()
    finally:
        logging.getLogger("oarlock").removeHandler(handler)
        logging.getLogger("oarlock").setLevel(level)


def resident_bytes() -> int:
    """Returns the resident memory of this process in bytes."""
    return int(Path("/proc/self/statm").read_text().split()[1]) * os.sysconf("SC_PAGESIZE")


def test_opening_and_closing_servers_leaks_nothing_even_under_signals(make_config):
    config = make_config()
    gc.collect()
    threads = threading.active_count()
    arrived = []

    def run_server(i):
        with oarlock.Server(config, 1, Counter(), log=None if i % 2 else "info") as server:
            if i % 10 == 0:
                server.wait_ready(TIMEOUT)
                assert server.propose(b"1", TIMEOUT) == b"1"

    def count_open_files():
        return len(os.listdir("/proc/self/fd"))

    count = 100 * int(os.environ.get("OARLOCK_PYTHON_SEEDS", "10"))  # Only the full count shows a small leak of memory.
    run_server(0)
    before, files_before = oarlock.debug_counts(), count_open_files()
    handler = signal.signal(signal.SIGALRM, lambda *_: arrived.append(1))
    try:
        for i in range(count):
            run_server(i)
            if i == count // 5:
                early = resident_bytes()
            if i == count // 2:
                signal.setitimer(signal.ITIMER_REAL, 0.002, 0.002)
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, handler)
    assert len(arrived) > 100
    wait_until(lambda: all(now <= then for now, then in zip(oarlock.debug_counts(), before)))
    wait_until(lambda: threading.active_count() <= threads)
    wait_until(lambda: count_open_files() <= files_before)
    # The margin allows for Go's heap. A leak of about 100 KiB per server would exceed it.
    assert resident_bytes() < early + (48 << 20)


# ---- Signals ----


def test_library_threads_do_not_consume_blocked_signals(script):
    process = script(
        SETUP
        + """
import signal
waited = {signal.SIGTERM, signal.SIGCHLD, signal.SIGPROF, signal.SIGRTMIN, signal.SIGUSR1}
signal.pthread_sigmask(signal.SIG_BLOCK, waited)
with oarlock.Server(config, 1, Counter()) as server:
    server.wait_ready(TIMEOUT)
    for expected in sorted(waited) * 5:
        os.kill(os.getpid(), expected)
        server.propose(b"1")
        assert signal.sigtimedwait(waited, 10).si_signo == expected, expected
    assert signal.pthread_sigmask(signal.SIG_BLOCK, set()) == waited
print("all")
"""
    )
    assert expect_exit(process, 0)[0] == "all\n"

"""Tools for testing an application: state machine checks and an in-memory cluster."""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Optional, TypeVar

from ._classes._replicated import get_model
from ._ffi import _header
from ._machine import StateMachine
from ._manual_clock import ManualClock
from ._replica import Replica
from ._report import CheckFailed, Command, Finding, Report
from ._testing._checks import Examples, Reopen, run_checks
from ._testing._cluster import Cluster
from ._testing._simulated_calls import CheckedReplica, call_generator, describe_calls
from ._warnings import show_warning

__all__ = ["CheckFailed", "Cluster", "Command", "Finding", "ManualClock", "Report", "check_state_machine", "simulate", "simulate_calls"]

_T = TypeVar("_T")


def _check_flags(snapshots_vary: bool, snapshots_unchecked: bool) -> int:
    return snapshots_vary * _header.CHECK_SNAPSHOTS_VARY | snapshots_unchecked * _header.CHECK_SNAPSHOTS_UNCHECKED


def check_state_machine(
    machine: Callable[[], StateMachine],
    command: Optional[Examples] = None,
    query: Optional[Examples] = None,
    *,
    seed: int = 1,
    commands: int = 300,
    snapshots_vary: bool = False,
    snapshots_unchecked: bool = False,
    server_threads: bool = True,
    previous: Optional[Callable[[], StateMachine]] = None,
    reopen: Optional[Reopen] = None,
) -> Report:
    """Checks that a state machine follows the rules of StateMachine, and raises CheckFailed (an AssertionError) if it
    does not. The check takes about a second, so run it after every change::

        def test_counter():
            oarlock.testing.check_state_machine(Counter, lambda rng: b"%d" % rng.randrange(100))

    ``machine`` creates a state machine. ``command`` is either a list of example commands or a function that generates a
    valid command from a random.Random. The function must use no other source of randomness, so that a seed reproduces
    the run. The check deliberately corrupts some commands, because real clients may send invalid ones. ``query``
    supplies queries in the same way; if it is omitted, commands are used as queries.

    ``seed`` (1 or greater) determines the commands, the queries and the corruption. ``commands`` is the number of
    commands to run.

    ``previous`` creates a state machine of the program that runs before an upgrade. If it is set, the checks also take
    a group from that program to ``machine``. Both programs get the same commands.

    With ``reopen``, the check also calls ``load``, ``commit`` and ``sync`` of a ``Durable``, and verifies its state
    after crashes. ``machine`` must then create new storage each time. ``reopen`` receives a crashed state machine,
    discards what a power cut could lose, and returns a state machine of the new program on the same storage.

    States are compared by ``state_hash`` or by their snapshots. Set ``snapshots_vary`` if equal states may produce
    different snapshots. Set ``snapshots_unchecked`` if ``restore`` does not detect corrupted bytes; ``restore`` must
    still reject a truncated snapshot.

    An exception raised by the state machine is reported as a rule violation, with the exception as ``__cause__``.
    However, the following exceptions propagate unchanged: KeyboardInterrupt, exceptions from the functions passed as
    ``machine``, ``command`` and ``query``, and exceptions from the ``next_due`` and ``state_hash`` methods.

    All checks but the last run on the calling thread. The last one calls a new state machine from other threads, as a
    server would. This detects objects that work only on the thread that created them, such as a sqlite3 connection.
    Pass ``server_threads=False`` to skip it.
    """
    flags = _check_flags(snapshots_vary, snapshots_unchecked)
    return run_checks("state_machine_check", machine, command, query, {"flags": flags, "seed": seed, "commands": commands}, server_threads, previous, reopen)


def simulate(
    machine: Callable[[], StateMachine],
    command: Optional[Examples] = None,
    query: Optional[Examples] = None,
    *,
    clusters: int = 20,
    clusters_from: int = 1,
    seed: int = 1,
    commands: int = 300,
    snapshots_vary: bool = False,
    snapshots_unchecked: bool = False,
    server_threads: bool = True,
    previous: Optional[Callable[[], StateMachine]] = None,
    reopen: Optional[Reopen] = None,
) -> Report:
    """Runs ``check_state_machine`` and, if it passes, runs the state machine in simulated clusters, where servers
    crash, restart and restore snapshots while clients retry commands. This takes several seconds; run it before a
    release.

    ``clusters`` is the number of clusters to simulate, and ``clusters_from`` is the seed of the first cluster. The same
    seed always reproduces the same run.
    """
    settings = {"seed": seed, "commands": commands, "clusters": clusters, "clusters_from": clusters_from}
    return run_checks("sim_run", machine, command, query, {"flags": _check_flags(snapshots_vary, snapshots_unchecked), **settings}, server_threads, previous, reopen)


def simulate_calls(
    kind: type[_T],
    command: Optional[Callable[[_T, random.Random], object]] = None,
    query: Optional[Callable[[_T, random.Random], object]] = None,
    *,
    invariant: Optional[Callable[[_T], object]] = None,
    previous: Optional[type] = None,
    clusters: int = 20,
    clusters_from: int = 1,
    seed: int = 1,
    commands: int = 300,
) -> Report:
    """Runs ``simulate`` on a ``replicated`` class::

        oarlock.testing.simulate_calls(Stock, lambda stock, rng: stock.add(rng.choice("abc"), rng.randrange(9)))

    ``command`` and ``query`` each make one call of their first argument. The call is recorded and not executed, and it
    ends the function. Without a function, the methods are called with random arguments of the declared types.

    ``invariant`` receives the object after each command and timer. It fails the check if it raises an exception, or returns a
    false value other than None. ``previous`` is the class before an upgrade. With ``clusters=0``, only
    ``check_state_machine`` runs.

    A write that a ``Table`` refuses fails only its call, on all replicas alike. So it gives a RuntimeWarning, and no finding.
    An exception in the method of a timer fails the check.
    """
    model = get_model(kind)
    previous_model = None if previous is None else get_model(previous)
    calls = call_generator(model, "command", command, previous_model), call_generator(model, "query", query)
    older = None if previous is None else lambda: Replica(previous)
    settings = {"flags": _check_flags(False, True), "seed": seed, "commands": commands}
    if clusters != 0:
        settings.update(clusters=clusters, clusters_from=clusters_from)
    losses: dict[str, str] = {}
    refusals: dict[str, str] = {}
    try:
        function = "state_machine_check" if clusters == 0 else "sim_run"
        report = run_checks(function, lambda: CheckedReplica(kind, invariant, losses, refusals), *calls, settings, True, older)
    except CheckFailed as failure:
        failure.args = (f"{failure}{describe_calls(kind, failure.report.findings)}",)
        raise
    finally:
        for table, cause in refusals.items():
            show_warning(f"{table} has refused a write in the simulation, as it would on a server: {cause}")
    if previous_model is not None and previous_model.versions[1] == model.versions[1]:  # Otherwise a migration may convert them.
        report.unchecked.extend(model.containers.changed_since(previous_model.containers))
    report.unchecked.extend(losses.values())
    return report

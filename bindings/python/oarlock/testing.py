"""For tests of an application: checks of its state machine, and a cluster in memory."""

from __future__ import annotations

from collections.abc import Callable
from typing import Optional

from . import _abi_testing
from ._checking import Generator, run
from ._cluster import Cluster
from ._machine import StateMachine
from ._report import CheckFailed, Command, Finding, Report

__all__ = ["CheckFailed", "Cluster", "Command", "Finding", "Report", "check_state_machine", "simulate"]


def _flags(snapshots_vary: bool, snapshots_unchecked: bool) -> int:
    return snapshots_vary * _abi_testing.CHECK_SNAPSHOTS_VARY | snapshots_unchecked * _abi_testing.CHECK_SNAPSHOTS_UNCHECKED


def check_state_machine(
    machine: Callable[[], StateMachine],
    command: Optional[Generator] = None,
    query: Optional[Generator] = None,
    *,
    seed: int = 1,
    commands: int = 300,
    snapshots_vary: bool = False,
    snapshots_unchecked: bool = False,
    server_threads: bool = False,
) -> Report:
    """Checks that a state machine follows the rules of StateMachine. It takes about a second; run it with every change.
    It raises CheckFailed, which is an AssertionError, if a rule is broken::

        def test_counter():
            oarlock.testing.check_state_machine(Counter, lambda chance: b"%d" % chance.randrange(100))

    ``machine`` creates a state machine. ``command`` makes a valid command from a random.Random, or is a list of
    examples. It must use no other source of randomness, so that a seed repeats the check. Some commands are damaged on
    purpose, because clients may send invalid ones. ``query`` is the same for queries; without it, commands are used as
    queries.

    ``seed``, from 1, determines commands, queries and damage. ``commands`` is the number of commands.

    States are compared with ``state_hash``, or by their snapshots. Set ``snapshots_vary`` if equal states may have
    different snapshots. Set ``snapshots_unchecked`` if ``restore`` may accept a damaged byte; it must never accept a
    truncated snapshot.

    All methods are called on this thread. An exception of the state machine is reported as a broken rule, with the
    exception as ``__cause__``. Exceptions of ``machine``, ``command``, ``query``, ``next_due`` and ``state_hash`` are
    raised unchanged, and so is KeyboardInterrupt.

    With ``server_threads``, one more state machine is then called on other threads, as a server does. This finds
    objects that are bound to the thread that created them, such as a connection of sqlite3.
    """
    flags = _flags(snapshots_vary, snapshots_unchecked)
    return run("state_machine_check", machine, command, query, {"flags": flags, "seed": seed, "commands": commands}, server_threads)


def simulate(
    machine: Callable[[], StateMachine],
    command: Optional[Generator] = None,
    query: Optional[Generator] = None,
    *,
    clusters: int = 20,
    clusters_from: int = 1,
    seed: int = 1,
    commands: int = 300,
    snapshots_vary: bool = False,
    snapshots_unchecked: bool = False,
    server_threads: bool = False,
) -> Report:
    """Runs ``check_state_machine`` and, if that finds nothing, simulated clusters of the state machine: servers crash,
    restart and restore snapshots, while clients retry commands. It takes seconds; run it before a release.
    ``clusters`` is the number of clusters, and ``clusters_from`` the seed of the first one. A seed repeats a cluster
    exactly."""
    settings = {"seed": seed, "commands": commands, "clusters": clusters, "clusters_from": clusters_from}
    return run("sim_run", machine, command, query, {"flags": _flags(snapshots_vary, snapshots_unchecked), **settings}, server_threads)

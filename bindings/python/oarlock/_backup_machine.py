"""Backups that are made from a state machine, without a running server."""

from __future__ import annotations

import threading

from . import _lifecycle
from ._backup import BackupInfo, call_for_backup_info
from ._blocking import forbid_on_machine_thread, machine_threads
from ._callbacks import Callbacks
from ._config import Path, path_bytes
from ._errors import Error
from ._ffi import _abi, _header
from ._levels import LEVEL_MAX
from ._machine import StateMachine, declaration, pull_flags
from ._replica import Replica
from ._running import hosting, running


def backup_machine(
    path: Path, machine: object, *, index: int = 0, version: int = 0, level: int = 0, application: str = "", application_version: str = ""
) -> BackupInfo:
    """Writes the state of a ``StateMachine``, or of an instance of a ``replicated`` class, to a new backup file. This
    is how existing data enters a cluster::

        oarlock.backup_machine("first.backup", Stock(items=load_from_old_database()))
        node = oarlock.Node(options, 1, oarlock.Replica(Stock)).create_from_backup("first.backup")

    ``index`` is the last log index that the data has used, if it comes from another replicated log; new entries get
    higher ones. ``version`` is the version that the state is in, by default the machine's highest. No migration runs.
    ``application`` and ``application_version`` are those that you will pass to ``Node``. ``level`` is the level of oarlock's
    rules, by default the highest. Pass a lower one only to import into a held group.

    The file appears only once it is complete and durable. Raises Exists rather than overwriting a file. Cluster time
    starts at 0 in the new cluster. Never start a server with ``machine`` or its storage: the others would lack its data.
    """
    if not isinstance(machine, StateMachine):
        if isinstance(machine, type) or "__oarlock_model__" not in vars(type(machine)):
            raise TypeError(f"machine is {machine!r:.100}: it must be an instance of a StateMachine or of a replicated class")
        state, machine = machine, Replica(type(machine))
        machine.state = state
    forbid_on_machine_thread("making a backup")
    _lifecycle.forbid_after_fork()
    flags, callbacks = pull_flags(machine), Callbacks()
    if flags & _header.PULL_NO_SNAPSHOTS:
        raise TypeError(f"{type(machine).__name__} takes no snapshots, but a backup needs one: implement snapshot and restore")
    vtable = callbacks.vtable(flags, declaration(machine))
    source = _header.BackupSource(machine=_abi.addressof(vtable), machine_user_data=callbacks.add(machine), index=index, version=version, level=level)
    source.application = _abi.checked_text(application or getattr(machine, "_replicated_name", ""), "application")
    source.application_version = _abi.checked_text(application_version, "application_version")
    machine_threads.add(threading.get_ident())
    running.is_import = True
    try:
        with hosting(min(level or LEVEL_MAX, LEVEL_MAX)), callbacks.interruptible():  # The library refuses a higher level.
            info = call_for_backup_info(callbacks.lib.backup_machine, source, path_bytes(path))
    except Error as error:
        if callbacks.abort_error is None and not callbacks.interrupted:
            raise error from (callbacks.raised[-1][1] if callbacks.raised else None)
    finally:
        running.is_import = False
        machine_threads.discard(threading.get_ident())
    if callbacks.abort_error is not None:
        raise callbacks.abort_error
    if callbacks.interrupted:
        raise KeyboardInterrupt
    return info

"""Backup metadata, and restoring from a backup."""

from __future__ import annotations

from datetime import datetime, timedelta, timezone
from typing import Any, NamedTuple, Union

from ._config import Config, Path, as_config, path_bytes
from ._errors import UsageError
from ._ffi import _abi, _header

EPOCH = datetime(1970, 1, 1, tzinfo=timezone.utc)
MICROSECOND = timedelta(microseconds=1)


class BackupInfo(NamedTuple):
    """Describes a backup. You can restore the state at any log index from ``first_index`` to ``last_index``."""

    server: int
    """The server that made the backup."""
    first_index: int
    """The index of the last entry covered by the backup's snapshot, or 0 if the backup starts from an empty state."""
    last_index: int
    """The index of the last entry in the backup. In the result of ``restore``, the index of the last entry restored."""
    taken: datetime
    """When the backup started, according to the clock of the server that made it."""


def call_for_backup_info(function: Any, *arguments: Any) -> BackupInfo:
    """Calls a C function that outputs backup metadata, and returns the metadata."""
    info = _header.BackupInfo()
    _abi.check(function(*arguments, _abi.byref(info)))
    return BackupInfo(info.server, info.first_index, info.last_index, EPOCH + info.taken // 1000 * MICROSECOND)


def _restore_options(until: Union[int, datetime, None]) -> _header.RestoreOptions:
    """Converts ``until`` to restore options. Rejects values that convert to 0, which the library treats as no limit."""
    if until is None:
        return _header.RestoreOptions()
    if isinstance(until, int) and not isinstance(until, bool):
        return _header.RestoreOptions(until_index=_abi.checked_int(until, "until", 1))
    if not isinstance(until, datetime):
        raise TypeError(f"until must be a log index (int) or a datetime, not {type(until).__name__}")
    if until.utcoffset() is None:
        raise UsageError(f"until is {until}, which has no time zone: set tzinfo, or call astimezone() for local time")
    nanos = (until - EPOCH) // MICROSECOND * 1000
    if not 0 < nanos < 2**63:
        raise UsageError(f"until is {until}: no backup contains the state at that time")
    return _header.RestoreOptions(until_time=nanos)


def restore(
    config: Union[Config, Path], server_id: int, backup: Path, *, until: Union[int, datetime, None] = None, partial: bool = False
) -> BackupInfo:
    """Creates a member's store from a file written by ``Client.backup``. The member becomes the first server of a new
    cluster, which the other servers then join. The cluster id in ``config`` must differ from the backup's cluster id.
    If the restore fails, the data directory is left unchanged.

    If the backup was made with ``history=True``, ``until`` selects an earlier state. Pass either the index of the last
    entry to restore or a timezone-aware datetime; a restore by time is at most a second too early. Raises UsageError
    if the backup does not contain the requested state.

    A backup of several groups restores all of them. If it lacks a group, the restore fails unless ``partial`` is true.
    """
    loaded, member = as_config(config), _abi.checked_int(server_id, "server_id")
    options = _restore_options(until)
    options.flags = _header.RESTORE_PARTIAL if partial else 0
    return call_for_backup_info(_abi.library().server_restore_with, loaded.handle, member, options, path_bytes(backup))

"""The description of a backup, and the restore from one."""

from __future__ import annotations

from datetime import datetime, timedelta, timezone
from typing import Any, NamedTuple, Union

from . import _abi
from ._abi_backup import InfoStruct, RestoreOptions
from ._config import Config, Path, as_config, path_bytes
from ._errors import UsageError

EPOCH = datetime(1970, 1, 1, tzinfo=timezone.utc)
MICROSECOND = timedelta(microseconds=1)


class BackupInfo(NamedTuple):
    """Describes a backup. Every state from ``first_index`` to ``last_index`` can be restored."""

    server: int
    """The server that made the backup."""
    first_index: int
    """The last entry in its snapshot, or 0 if it begins with an empty state machine."""
    last_index: int
    """Its last entry. After ``restore``, the last entry that was restored."""
    taken: datetime
    """When the backup started, by the clock of that server."""


def info_from(function: Any, *arguments: Any) -> BackupInfo:
    """Calls a function that describes a backup."""
    info = InfoStruct()
    _abi.check(function(*arguments, _abi.byref(info)))
    return BackupInfo(info.server, info.first_index, info.last_index, EPOCH + info.taken // 1000 * MICROSECOND)


def _options(until: Union[int, datetime, None]) -> RestoreOptions:
    """Refuses limits that come to 0, for which the library would restore everything."""
    if until is None:
        return RestoreOptions()
    if isinstance(until, int) and not isinstance(until, bool):
        return RestoreOptions(until_index=_abi.whole(until, "until", 1))
    if not isinstance(until, datetime):
        raise TypeError(f"until must be a log index (int) or a datetime, not {type(until).__name__}")
    if until.utcoffset() is None:
        raise UsageError(f"until is {until}, without a time zone: set tzinfo, or call astimezone() for local time")
    nanos = (until - EPOCH) // MICROSECOND * 1000
    if not 0 < nanos < 2**63:
        raise UsageError(f"until is {until}: no backup contains the state of that time")
    return RestoreOptions(until_time=nanos)


def restore(
    config: Union[Config, Path], server_id: int, backup: Path, *, until: Union[int, datetime, None] = None
) -> BackupInfo:
    """Creates the store of a member from a backup file (``Client.backup``). The member becomes the first server of a
    new cluster, and the other servers join it. The cluster id in ``config`` must differ from that of the backup. After
    an error the data directory is unchanged.

    ``until`` selects an earlier state of a backup with history: the index of the last entry to restore, or a time with
    a time zone, which is exact to within 10 seconds. Raises UsageError if the backup does not contain that state.
    """
    loaded, member = as_config(config), _abi.whole(server_id, "server_id")
    return info_from(_abi.library().server_restore_with, loaded.handle, member, _options(until), path_bytes(backup))

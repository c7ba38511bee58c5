"""The configuration of a cluster."""

from __future__ import annotations

import os
from typing import Any, Optional, Union

from . import _abi
from ._errors import Error, UsageError
from ._lifecycle import Handle, pickling_error

Path = Union[str, "os.PathLike[str]"]


def path_bytes(path: Path) -> bytes:
    """Encodes a path in the file system's encoding."""
    raw = os.fsencode(path)
    if b"\0" in raw:
        raise UsageError(f"a path must not contain a zero byte: {raw!r}")
    return raw


class Config:
    """The configuration of a cluster. ``Config()`` contains the default settings, with no cluster id and no members.

    Access settings by their keys in the configuration file, as in ``config["timing.heartbeat_interval"] = "60ms"`` or
    ``config["member.2.address"]``. Servers and clients copy the settings they need when they are created.
    """

    def __init__(self) -> None:
        self._attach(_abi.call_for_handle(_abi.library().config_new))

    def _attach(self, handle: int) -> None:
        self._handle = Handle(handle, "configuration")

    @classmethod
    def _from_handle(cls, handle: int) -> Config:
        config = cls.__new__(cls)
        config._attach(handle)
        return config

    @classmethod
    def load(cls, path: Path) -> Config:
        """Reads a configuration file. If the file is invalid, the error lists every problem with its line number.
        Raises NotFound if the file does not exist."""
        return cls._from_handle(_abi.call_for_handle(_abi.library().config_load_file, path_bytes(path)))

    @classmethod
    def parse(cls, text: str, path: Optional[Path] = None) -> Config:
        """Parses a configuration from a string. ``path`` is the file name shown in errors; relative paths in the
        configuration are resolved against its directory."""
        raw, where = text.encode(), None if path is None else path_bytes(path)
        return cls._from_handle(_abi.call_for_handle(_abi.library().config_parse, raw, len(raw), where))

    @classmethod
    def generate(cls, members: int, data_dir: Path, port_first: int) -> Config:
        """Returns a configuration for a new cluster on this host, with a random cluster id. The servers have ids 1 to
        ``members`` and listen on 127.0.0.1, on consecutive ports starting at ``port_first``.

        Generate the configuration only once: save it with ``write``, then call ``oarlock.format`` for each member. On
        later starts, read the file with ``load``.
        """
        if not 0 < port_first < 2**16 or not 0 < members < 2**16:
            raise UsageError(f"members is {members} and port_first is {port_first}: both must be from 1 to {2**16 - 1}")
        return cls._from_handle(_abi.call_for_handle(_abi.library().config_generate, members, path_bytes(data_dir), port_first))

    def __getitem__(self, key: str) -> str:
        return _abi.call_for_text(_abi.library().config_value, self._handle.number, _abi.checked_text(key, "a key"))

    def __setitem__(self, key: str, value: Union[str, int, bool]) -> None:
        text = str(value).lower() if isinstance(value, bool) else str(value)
        raw = _abi.checked_text(key, "a key"), _abi.checked_text(text, f"the value of {key}")
        _abi.check(_abi.library().config_set(self._handle.number, *raw))

    @property
    def members(self) -> list[int]:
        """The ids of the members."""
        return _abi.member_ids(self._handle.number)

    def validate(self) -> None:
        """Checks the whole configuration. Raises a ConfigError that lists everything that is wrong."""
        _abi.check(_abi.library().config_validate(self._handle.number))

    def dump(self) -> str:
        """Returns the configuration as TOML."""
        return _abi.call_for_text(_abi.library().config_dump, self._handle.number)

    def write(self, path: Path) -> None:
        """Writes the configuration to a new file. Raises Exists if the file already exists."""
        _abi.check(_abi.library().config_write_file(self._handle.number, path_bytes(path)))

    @property
    def handle(self) -> int:
        """The C handle. For internal use by this package."""
        return self._handle.number

    def close(self) -> None:
        """Releases the configuration."""
        if not self._handle.closed:
            number, self._handle.closed = self._handle.number, True
            _abi.library().config_free(number)

    def __enter__(self) -> Config:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __del__(self) -> None:
        if hasattr(self, "_handle"):
            try:
                self.close()
            except (Error, TypeError):  # TypeError occurs at exit, once the interpreter has cleared its modules.
                pass

    def __reduce__(self) -> Any:
        raise pickling_error(self, "serialize it with dump() and rebuild it with Config.parse()")


def as_config(config: Union[Config, Path]) -> Config:
    """Returns the argument if it is a Config, and otherwise loads the file at that path."""
    return config if isinstance(config, Config) else Config.load(config)


def format_joining(config: Union[Config, Path], server_id: int) -> None:
    """Creates the store of a server that joins an existing cluster: a new member, or a member that has lost its disk.
    Start the server, then call ``Client.add_voter`` for a new member or ``Client.replace`` for an existing one."""
    loaded = as_config(config)
    _abi.check(_abi.library().server_format_joining(loaded.handle, _abi.checked_int(server_id, "server_id")))


def format(config: Union[Config, Path], server_id: int) -> None:
    """Creates a member's store in its data directory. Call this once for each initial member of a new cluster. It never
    modifies an existing store. Do not use it after the cluster has first started: for a server that has lost its disk,
    use ``format_joining``."""
    # The variable keeps the Config alive. Otherwise garbage collection would free its handle during the call.
    loaded = as_config(config)
    _abi.check(_abi.library().server_format(loaded.handle, _abi.checked_int(server_id, "server_id")))

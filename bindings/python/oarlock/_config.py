"""The configuration of a cluster."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple, Optional, Union

from ._errors import Error, UsageError
from ._ffi import _abi, _header, _inputs
from ._lifecycle import Handle, pickling_error

Path = Union[str, "os.PathLike[str]"]


def path_bytes(path: Path) -> bytes:
    """Encodes a path in the file system's encoding."""
    raw = os.fsencode(path)
    if b"\0" in raw:
        raise UsageError(f"a path must not contain a zero byte: {raw!r}")
    return raw


def _setting_text(value: Union[str, int, bool]) -> str:
    return str(value).lower() if isinstance(value, bool) else str(value)


class Config:
    """The configuration of a cluster. ``Config()`` contains the default settings, with no cluster id and no members.

    Access settings by their keys in the configuration file, as in ``config["timing.heartbeat_interval"] = "60ms"`` or
    ``config["member.2.address"]``. Servers and clients copy the settings they need when they are created.
    """

    def __init__(self) -> None:
        self._handle = Handle(_abi.call_for_handle(_abi.library().config_new), "configuration")

    @classmethod
    def _from_handle(cls, handle: int) -> Config:
        config = cls.__new__(cls)
        config._handle = Handle(handle, "configuration")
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
        text = _setting_text(value)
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


class TLS(NamedTuple):
    """The paths of three PEM files. docs/operate/secrets.md lists the names that a certificate must contain."""

    certificate: Path
    key: Path
    authorities: Path
    """The CA certificates that verify all servers and clients."""


@dataclass(frozen=True)
class NodeOptions:
    """Describes one server without a configuration file. Pass it wherever ``Node`` or ``Server`` takes a Config.

    With ``cluster`` and ``members``, the same options serve every start, including the first::

        oarlock.NodeOptions("data", cluster="shop", members={1: "a:7101", 2: "b:7101", 3: "c:7101"})

    Without ``members``, the first start is ``Node.create``, ``join`` or ``create_from_backup``. These need ``cluster``
    and ``address``, and record the options in the data directory. ``start`` then needs only ``data_dir``.
    """

    data_dir: Path
    """Never share this directory between processes, or start a server from a copy of it."""
    cluster: str = ""
    """A unique name for the cluster (or the id from a cluster file). It must be the same on all servers."""
    address: str = ""
    """The host:port at which the other servers reach this one. The default is its address in ``members``."""
    listen: str = ""
    """The address to listen on, if different from ``address``."""
    client_address: str = ""
    """The host:port at which clients connect instead of ``address``. Required with TLS, unless ``members`` is set."""
    tls: Optional[TLS] = None
    insecure: bool = False
    """Whether to accept connections from other machines without TLS, even beside a secret."""
    settings: Mapping[str, Union[str, int, bool]] = field(default_factory=dict)
    """Values for other keys of the cluster file, such as ``{"log.repair": True}``."""
    default_group_only: bool = False
    """Whether ``join`` and ``leave`` change only the default group of a cluster that has several groups."""
    name: Optional[str] = None
    """A name for people. Any server can tell it; see ``Node.profile``. None keeps the name of the last start."""
    tags: Optional[Mapping[str, str]] = None
    """Short texts that any server can tell, such as ``{"api": "https://10.0.0.7"}``. None keeps the last ones."""
    members: Optional[Mapping[int, str]] = None
    """The ids and addresses of all servers, including this one. A server with a store starts from it. A server without
    one joins the cluster that the others run. If all servers report that they have no store, and have the same list,
    they create the cluster. Unless all are on loopback, that needs ``Client.bootstrap`` or ``oarlock bootstrap``. In any
    other case the server waits. The list never removes a member.

    A start returns while the server still waits. ``wait_ready`` waits for the cluster, and raises a later failure."""
    no_bootstrap: bool = False
    """Whether ``members`` must never create a cluster, not even from ``initial_backup``. Only a list of loopback
    addresses needs it: such servers otherwise create an empty cluster if all their disks are missing."""
    initial_backup: Optional[Path] = None
    """A backup that ``members`` start a new cluster from. Set it on all servers, with a new cluster name. It is ignored
    once the cluster exists."""
    replace_disk: bool = False
    """Whether a server without a store replaces the store that the cluster has under its id. Set it only if the old disk
    is lost, not if it is merely unmounted: the old store must never be used again."""
    settings_file: Optional[Path] = None
    """The operator's file, whose keys win over these options, so that TLS, a new disk or a restore need no change of the
    program. It requires ``members``. Once a server has started with a file, it refuses to start without one."""
    secret: str = field(default="", repr=False)
    """The line from ``oarlock secret``, the same on all servers. It gives TLS without certificates, and is never saved. The
    default is the setting ``cluster.secret_file``, or else the variable OARLOCK_SECRET or OARLOCK_SECRET_FILE."""

    def __post_init__(self) -> None:
        if self.members is None and self.settings_file is not None:
            raise UsageError("settings_file of NodeOptions requires members")
        if self.members is None and (self.no_bootstrap or self.initial_backup is not None or self.replace_disk):
            raise UsageError("no_bootstrap, initial_backup and replace_disk of NodeOptions require members")
        if self.members is not None and not isinstance(self.members, Mapping):
            raise TypeError(f"members must map ids to addresses, as in {{1: 'host:7101'}}, not be a {type(self.members).__name__}")


def parse_members(text: str) -> dict[int, str]:
    """Reads a list such as "1@10.0.0.1:4501,2@10.0.0.2:4501" for ``NodeOptions.members``. Commas, spaces and line breaks
    all separate members. Raises ConfigError, a ValueError, if the list is empty or malformed, repeats an id, or has a comma
    without a member on each side.

    The call loads the library, so a program that forks workers must make it after the fork."""
    return _abi.parse_members(_abi.checked_text(text, "a list of members"))


def _tag_text(key: str, value: str) -> bytes:
    encoded = _abi.checked_text(key, "the key of a tag")
    if "=" in key:
        raise UsageError(f"the key of a tag must not contain an equals sign: {key!r}")
    return encoded + b"=" + _abi.checked_text(value, f"the tag {key}")


def open_server(config: Union[Config, NodeOptions, Path], server_id: int, options: _header.ServerOptions) -> int:
    """Returns the C handle of a new server, which has not been started."""
    if not isinstance(config, NodeOptions):
        loaded = as_config(config)
        return _abi.call_for_handle(_abi.library().server_open, loaded.handle, server_id, _abi.byref(options))
    texts = {
        name: _abi.checked_text(getattr(config, name), name) or None
        for name in ("cluster", "address", "listen", "client_address", "secret")
    }
    if config.tls is not None:
        texts.update({f"tls_{name}": path_bytes(path) for name, path in config.tls._asdict().items()})
    settings = [_abi.checked_text(f"{key}={_setting_text(value)}", key) for key, value in config.settings.items()]
    node = _header.NodeOptions(
        flags=(_header.NODE_INSECURE if config.insecure else 0)
        | (_header.NODE_DEFAULT_GROUP_ONLY if config.default_group_only else 0)
        | (_header.NODE_NO_BOOTSTRAP if config.no_bootstrap else 0),
        id=server_id, data_dir=path_bytes(config.data_dir),
        settings=_inputs.string_array(settings), setting_count=len(settings), **texts,
    )  # fmt: skip
    if config.initial_backup is not None:
        node.initial_backup = path_bytes(config.initial_backup)
    if config.settings_file is not None:
        node.settings_file = path_bytes(config.settings_file)
    if config.name is not None:
        node.name = _abi.checked_text(config.name, "name")
    if config.tags is not None:
        tags = [_tag_text(key, value) for key, value in config.tags.items()]
        # Pass an array even if there are no tags, because NULL would keep the stored ones.
        node.tags, node.tag_count = _inputs.string_array([*tags, b""]), len(tags)
    return _abi.call_for_handle(_abi.library().server_open_node, _abi.byref(node), _abi.byref(options))


def server_starter(config: Union[Config, NodeOptions, Path]) -> Callable[[int], int]:
    """Returns the C call that starts a server from ``open_server``. It takes the server's handle, and returns a status."""
    if not isinstance(config, NodeOptions) or config.members is None:
        return lambda server: int(_abi.library().server_start(server))
    pairs = [
        (_abi.checked_int(member, "a member's id"), _abi.checked_text(address, "a member's address"))
        for member, address in config.members.items()
    ]
    flags = _header.JOIN_REPLACE_DISK if config.replace_disk else 0
    return lambda server: int(_abi.library().server_run(server, _inputs.member_array(pairs), len(pairs), flags))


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

"""The library's version, runtime settings and resource counts."""

from __future__ import annotations

from typing import NamedTuple

from ._ffi import _abi, _header


class Counts(NamedTuple):
    """The number of open objects, for tests that look for leaks."""

    goroutines: int
    configs: int
    servers: int
    clients: int
    calls: int
    queues: int
    events: int
    bytes: int
    """Bytes of C memory that the library has allocated for these objects."""
    clusters: int
    """The number of open ``oarlock.testing`` clusters."""


def debug_counts() -> Counts:
    """Returns the number of open objects in this process."""
    counts = _header.Counts()
    _abi.check(_abi.library().debug_counts(_abi.byref(counts)))
    return Counts(*(getattr(counts, name) for name in Counts._fields))


def version() -> str:
    """Returns the version of liboarlock."""
    raw: bytes = _abi.library().version()
    return raw.decode()


def runtime_configure(*, gc_percent: int = 0, memory_bytes_soft: int = 0, processors: int = 0) -> None:
    """Configures the Go runtime for this process. Pass 0 to leave a setting unchanged."""
    options = _header.RuntimeOptions(gc_percent=gc_percent, memory_bytes_soft=memory_bytes_soft, processors=processors)
    _abi.check(_abi.library().runtime_configure(_abi.byref(options)))

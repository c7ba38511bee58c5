"""Identifies the version of the running program, because command results may differ between versions."""

from __future__ import annotations

import functools
import hashlib
import os
import sys
import sysconfig
import zlib
from pathlib import Path
from typing import Optional


# The result is cached, so modules that are imported later do not change the fingerprint.
@functools.lru_cache(maxsize=None)
def program_fingerprint() -> Optional[int]:
    """Returns a fingerprint of the program, computed from the paths and change times of the imported files. Returns
    None if the program was not started from a file, because interactive code can change at any time."""
    if not hasattr(sys.modules.get("__main__"), "__file__"):
        return None
    files = {sys.executable, *_module_files()}
    return zlib.crc32("".join(f"{file} {_change_time(file)}\n" for file in sorted(files)).encode(errors="replace")) or 1


@functools.lru_cache(maxsize=None)
def build_hash() -> int:
    """Returns a hash of the program's code that is equal on all machines with the same code. It covers the version of
    Python, this package, and the imported files outside the standard library. If some code has no readable file, the
    result is random, so that no other server counts as the same build."""
    unknown = int.from_bytes(os.urandom(8), "big") or 1
    if not hasattr(sys.modules.get("__main__"), "__file__"):
        return unknown
    standard, package = Path(sysconfig.get_path("stdlib")), Path(__file__).parent
    files = set(package.rglob("*.py"))
    for file in map(Path, _module_files()):
        if not file.is_relative_to(standard) or {"site-packages", "dist-packages"} & set(file.parts):
            files.add(file)
    try:
        digests = sorted({hashlib.sha256(file.read_bytes()).digest() for file in files})
    except OSError:
        return unknown
    interpreter = f"{sys.implementation.name} {tuple(sys.version_info)}".encode()
    return int.from_bytes(hashlib.sha256(interpreter + b"".join(digests)).digest()[:8], "big") or 1


def _module_files() -> set[str]:
    files = set()
    for module in list(sys.modules.values()):
        # Look in __dict__, because reading the attribute would make a lazy module load itself.
        file = getattr(module, "__dict__", {}).get("__file__")
        if isinstance(file, str):
            files.add(file)
    return files


def _change_time(file: str) -> int:
    """Returns a file's ctime, which, unlike its mtime, cannot be set arbitrarily. For a file inside an archive, returns
    the archive's ctime."""
    for path in (Path(file), *Path(file).parents):
        try:
            return os.stat(path).st_ctime_ns
        except OSError:
            continue
    return 0

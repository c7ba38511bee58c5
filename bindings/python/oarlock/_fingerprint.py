"""Identifies the version of the running program, because command results may differ between versions."""

from __future__ import annotations

import functools
import os
import sys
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
    files = {sys.executable}
    for module in list(sys.modules.values()):
        # Reading the attribute directly would make a lazy module load itself.
        file = getattr(module, "__dict__", {}).get("__file__")
        if isinstance(file, str):
            files.add(file)
    return zlib.crc32("".join(f"{file} {_change_time(file)}\n" for file in sorted(files)).encode(errors="replace")) or 1


def _change_time(file: str) -> int:
    """Returns a file's ctime, which, unlike its mtime, cannot be set arbitrarily. For a file inside an archive, returns
    the archive's ctime."""
    for path in (Path(file), *Path(file).parents):
        try:
            return os.stat(path).st_ctime_ns
        except OSError:
            continue
    return 0

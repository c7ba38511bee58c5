"""A host may overwrite its original environment with a process title before it loads the library."""

from __future__ import annotations

import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest
from conftest import TIMEOUT

NEW_TITLE = """
import ctypes, os, sys
from pathlib import Path

libc = ctypes.CDLL(None)
environ = ctypes.c_void_p.in_dll(libc, "environ")
copies = [name + b"=" + value for name, value in os.environb.items()]
moved = (ctypes.c_char_p * (len(copies) + 1))(*copies)
environ.value = ctypes.addressof(moved)
fields = Path("/proc/self/stat").read_text().split()
ctypes.memset(int(fields[-3]), 0, int(fields[-2]) - int(fields[-3]))  # The title takes the place of the strings.
assert b"=" not in Path("/proc/self/environ").read_bytes()

import oarlock
from conftest import Counter, new_config

with oarlock.Node(new_config(Path(sys.argv[1])), 1, Counter()):
    print(*os.listdir(os.environ["TMPDIR"]), flush=True)
os._exit(0)  # A normal exit would free the environment.
"""


def test_the_library_sees_the_environment_after_a_change_of_the_process_title(
    script: Callable[[str], subprocess.Popen[str]], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "temporary").mkdir()
    monkeypatch.setenv("TMPDIR", str(tmp_path / "temporary"))
    out, err = script(NEW_TITLE).communicate(timeout=TIMEOUT)
    assert "oarlock-" in out, err  # A log in memory keeps its snapshots there.

"""mypy checks calls of an asyncio proxy if it has the plug-in, and accepts them all without it."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys

import pytest
from conftest import HERE, TIMEOUT

SOURCE = (HERE / "typed_asyncio.py").read_text()
EXPECTED = {(number, line.rpartition(" ")[2]) for number, line in enumerate(SOURCE.splitlines(), 1) if "  # error: " in line}


def errors_of(directory, settings, source):
    (directory / "mypy.ini").write_text(f"[mypy]\n{settings}\n")
    (directory / "application.py").write_text(source)
    shutil.copy2(HERE / "test_typed.py", directory)
    environment = {**os.environ, "PYTHONPATH": str(HERE.parent), "MYPYPATH": str(HERE.parent)}
    command = [sys.executable, "-m", "mypy", "--strict", "--follow-imports=silent", "application.py"]
    done = subprocess.run(command, cwd=directory, env=environment, capture_output=True, text=True, timeout=3 * TIMEOUT)
    assert done.returncode in (0, 1) and not done.stderr, done
    print(done.stdout)
    return {(int(number), code) for number, code in re.findall(r":(\d+): error: .*\[(\S+)\]$", done.stdout, re.MULTILINE)}


@pytest.mark.long
def test_the_plugin_finds_wrong_calls_also_of_classes_from_the_cache(tmp_path):
    assert errors_of(tmp_path, "plugins = oarlock.mypy", SOURCE) == EXPECTED
    assert errors_of(tmp_path, "plugins = oarlock.mypy", SOURCE + "edited = True\n") == EXPECTED


@pytest.mark.long
def test_every_call_passes_without_the_plugin(tmp_path):
    assert errors_of(tmp_path, "", SOURCE) == set()

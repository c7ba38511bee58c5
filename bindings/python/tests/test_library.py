"""The package loads the C library, and agrees with it."""

from __future__ import annotations

from pathlib import Path

import pytest

import oarlock
from oarlock import _status
from oarlock._ffi import _abi, _header


def test_status_names_and_class_bits_match_the_library():
    lib = _abi.library()
    for status in oarlock.Status:
        assert lib.status_name(status).decode() == f"OAR_{status.name}"
        assert lib.status_class(status) == _status.CLASS_BITS.get(status, 0)


def test_another_major_version_is_refused():
    with pytest.raises(oarlock.AbiError):
        _abi.check(_abi.library().check_abi(_header.ABI_MAJOR + 1, 0))


def test_a_missing_library_error_names_the_path_and_the_fix(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(_abi, "_library", None)
    monkeypatch.setenv("OARLOCK_LIBRARY", str(tmp_path / "none.so"))
    with pytest.raises(oarlock.AbiError, match=r"none\.so cannot be loaded.*pip install"):
        _abi.library()
    monkeypatch.setenv("OARLOCK_LIBRARY", "libc.so.6")
    with pytest.raises(oarlock.AbiError, match="has no oar_version"):
        _abi.library()


def test_the_package_version_matches_the_library():
    assert oarlock.__version__.replace(".dev0", "-dev") == oarlock.version()

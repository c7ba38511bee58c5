"""What pip makes of this folder."""

from __future__ import annotations

import faulthandler
import os
import re
import shutil
import subprocess
import sys
import tarfile
import zipfile
from pathlib import Path

import pytest

from oarlock import _abi

PACKAGE = Path(__file__).resolve().parents[1]
ROOT = PACKAGE.parents[1]
NOT_COPIED = shutil.ignore_patterns("build", "*.egg-info", "__pycache__", ".git", "bin", "dist", "docs", "examples")
LIBRARY = "OARLOCK_LIBRARY_PREBUILT"
MAKE_SDIST = "import sys; from setuptools import build_meta; build_meta.build_sdist(sys.argv[1])"


def said_by(*command: str, **more: object) -> str:
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, **more).stdout


def pip_wheel(folder: Path, into: Path, patience: float = 60, **environment: str) -> "subprocess.CompletedProcess[str]":
    if patience > 60:
        faulthandler.cancel_dump_traceback_later()  # pytest would report a test that hangs
    command = [sys.executable, "-m", "pip", "wheel", "-q", "--no-deps", "--no-build-isolation", "-w", into, folder]
    environment = {**os.environ, "PIP_DISABLE_PIP_VERSION_CHECK": "1", **environment}
    return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=patience)


@pytest.fixture
def copy(tmp_path: Path) -> Path:
    """This folder without the repository around it. Builds leave files in the folder that they are made from."""
    return Path(shutil.copytree(PACKAGE, tmp_path / "a" / "b" / "python", ignore=NOT_COPIED))


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A wheel with the library that all tests use."""
    folder = tmp_path_factory.mktemp("wheel")
    shutil.copytree(PACKAGE, folder / "python", ignore=NOT_COPIED)
    return built(pip_wheel(folder / "python", folder / "wheels", **{LIBRARY: next(_abi.library_paths())}), folder)


def built(done: "subprocess.CompletedProcess[str]", tmp_path: Path) -> Path:
    """The only wheel there is."""
    assert done.returncode == 0, done.stdout + done.stderr
    (wheel,) = (tmp_path / "wheels").iterdir()
    return wheel


def runs(wheel: Path, tmp_path: Path) -> None:
    """The wheel has all that a program needs, outside of the repository."""
    with zipfile.ZipFile(wheel) as archive:
        archive.extractall(tmp_path / "installed")
    environment = {k: v for k, v in os.environ.items() if k != "OARLOCK_LIBRARY"}
    environment["PYTHONPATH"] = str(tmp_path / "installed")
    program = "import oarlock; print(oarlock.version(), oarlock.__file__)"
    assert str(tmp_path) in said_by(sys.executable, "-c", program, env=environment, cwd="/")


def test_a_wheel_has_the_library_inside_and_runs_outside_of_the_repository(wheel, tmp_path):
    with zipfile.ZipFile(wheel) as archive:
        assert {"oarlock/liboarlock.so.1", "oarlock/py.typed", "oarlock/_abi.py"} <= set(archive.namelist())
    runs(wheel, tmp_path)


def test_a_prebuilt_library_without_licences_makes_a_wheel_all_the_same(copy, tmp_path):
    library = Path(shutil.copy(next(_abi.library_paths()), tmp_path / "liboarlock.so.1"))
    made = built(pip_wheel(copy, tmp_path / "wheels", **{LIBRARY: str(library)}), tmp_path)
    with zipfile.ZipFile(made) as archive:
        assert not [name for name in archive.namelist() if name.endswith("LICENSES")]
        (metadata,) = (name for name in archive.namelist() if name.endswith("/METADATA"))
        assert b"License-File: LICENSES" not in archive.read(metadata)


def test_a_wheels_tag_names_the_oldest_glibc_that_has_every_symbol(wheel):
    needed = said_by("objdump", "-p", next(_abi.library_paths()))
    newest = max(int(minor) for minor in re.findall(r"GLIBC_2\.(\d+)", needed))
    tag = f"py3-none-manylinux_2_{newest}_{os.uname().machine}"
    assert wheel.name.endswith(f"-{tag}.whl")
    with zipfile.ZipFile(wheel) as archive:
        (about,) = (name for name in archive.namelist() if name.endswith(".dist-info/WHEEL"))
        assert f"\nTag: {tag}\n" in archive.read(about).decode()


@pytest.mark.parametrize(("flags", "tag"), [("", "manylinux_2_17_"), ("-Wl,--no-as-needed -lstdc++", "linux_")])
def test_a_wheels_tag_follows_from_the_library(copy, tmp_path, flags, tag):
    """One with old symbols runs on old systems, too. One that needs more than glibc is for systems like this one."""
    (tmp_path / "small.c").write_text("#include <stdlib.h>\nint small(const char *n) { return getenv(n) != 0; }\n")
    library = tmp_path / "small.so"
    subprocess.run(["gcc", "-shared", "-fPIC", tmp_path / "small.c", "-o", library, *flags.split()], check=True)
    (tmp_path / "LICENSES").write_text("none\n")
    wheel = built(pip_wheel(copy, tmp_path / "wheels", **{LIBRARY: str(library)}), tmp_path)
    assert f"-py3-none-{tag}" in wheel.name


def test_a_wheel_carries_the_licence_of_all_that_is_in_its_library(wheel):
    modules = re.findall(r"^\tdep\t(\S+)\t(\S+)", said_by("go", "version", "-m", next(_abi.library_paths())), flags=re.M)
    assert len(modules) > 20
    with zipfile.ZipFile(wheel) as archive:
        files = {name.partition(".dist-info/")[2]: name for name in archive.namelist()}
        (named,) = re.findall(r"^License-File: (.*)$", archive.read(files["METADATA"]).decode(), flags=re.M)
        texts = archive.read(files[f"licenses/{named}"]).decode()
    headings = set(re.findall(r"^======== (.*): [^:/]*$", texts, flags=re.M))
    assert {"github.com/oarlock/oarlock", "Go"} | {f"{name} {version}" for name, version in modules} <= headings
    assert (ROOT / "LICENSE").read_text() in texts


def test_a_module_without_a_licence_ends_the_build(tmp_path):
    for module, says in (("a", "package main\nimport _ \"example.com/b\"\nfunc main() {}\n"), ("b", "package b\n")):
        (tmp_path / module).mkdir()
        (tmp_path / module / "go.mod").write_text(f"module example.com/{module}\n\ngo 1.26\n")
        (tmp_path / module / f"{module}.go").write_text(says)
    with (tmp_path / "a" / "go.mod").open("a") as more:
        more.write("require example.com/b v1.0.0\nreplace example.com/b => ../b\n")
    (tmp_path / "a" / "LICENSE").write_text("of a\n")
    command = ["sh", str(ROOT / "scripts" / "licences.sh"), "."]
    done = subprocess.run(command, cwd=tmp_path / "a", capture_output=True, text=True)
    assert done.returncode != 0 and "example.com/b" in done.stderr and "no licence text" in done.stderr
    assert "example.com/a" not in done.stderr
    (tmp_path / "b" / "COPYING").write_text("of b\n")
    texts = said_by(*command, cwd=tmp_path / "a")
    assert "of a\n" in texts and "of b\n" in texts and "The Go Authors" in texts


def test_what_a_build_lacks_is_named_with_where_to_get_it(copy, tmp_path):
    (tmp_path / "no tools").mkdir()
    done = pip_wheel(copy, tmp_path / "wheels", PATH=str(tmp_path / "no tools"))
    said = done.stdout + done.stderr
    assert done.returncode != 0
    for what in ("Go, which compiles the library: https://go.dev/dl", "apt install gcc", "Run pip in a clone"):
        assert what in said


def foreign_script(folder: Path) -> Path:
    """A script where the repository has its own, and the file that says that it was run."""
    (folder / "scripts").mkdir()
    (folder / "scripts" / "lib.sh").write_text(f"touch '{folder / 'ran'}'\nexit 1\n")
    return folder / "ran"


def test_a_build_runs_no_script_of_a_folder_that_is_not_the_repository(copy, tmp_path):
    ran = foreign_script(tmp_path / "a")
    done = pip_wheel(copy, tmp_path / "wheels")
    assert done.returncode != 0 and "Run pip in a clone" in done.stdout + done.stderr
    assert not ran.exists()


@pytest.mark.long
def test_an_sdist_has_all_that_a_wheel_is_built_from(tmp_path):
    clone = tmp_path / "clone"
    shutil.copytree(ROOT, clone, ignore=NOT_COPIED)
    said_by(sys.executable, "-c", MAKE_SDIST, str(tmp_path), cwd=clone / "bindings" / "python")
    shutil.rmtree(clone)
    (packed,) = tmp_path.glob("oarlock-*.tar.gz")
    (tmp_path / "unpacked" / "here").mkdir(parents=True)
    with tarfile.open(packed) as archive:
        assert not [name for name in archive.getnames() if name.endswith("_test.go")]
        archive.extractall(tmp_path / "unpacked" / "here")
    ran = foreign_script(tmp_path / "unpacked")
    (folder,) = (tmp_path / "unpacked" / "here").iterdir()
    wheel = built(pip_wheel(folder, tmp_path / "wheels", patience=600), tmp_path)  # Go compiles one package and links
    assert not ran.exists()
    runs(wheel, tmp_path)


def test_an_sdist_is_refused_where_the_sources_are_not(copy, tmp_path):
    command = [sys.executable, "-c", MAKE_SDIST, str(tmp_path)]
    done = subprocess.run(command, cwd=copy, capture_output=True, text=True)
    assert done.returncode != 0 and "cannot make an sdist. It needs a clone" in done.stderr
    assert not list(tmp_path.glob("*.tar.gz"))

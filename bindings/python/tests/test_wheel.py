"""Building and installing wheels and sdists."""

from __future__ import annotations

import email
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

from oarlock._ffi import _abi

PACKAGE = Path(__file__).resolve().parents[1]
ROOT = PACKAGE.parents[1]
NOT_COPIED = shutil.ignore_patterns("build", "*.egg-info", "__pycache__", ".git", "bin", "dist", "docs", "examples")
LIBRARY, COMMAND = "OARLOCK_LIBRARY_PREBUILT", "OARLOCK_COMMAND_PREBUILT"
BUILT_COMMAND = str(ROOT / "build" / "bin" / "oarlock")
MAKE_SDIST = "import sys; from setuptools import build_meta; build_meta.build_sdist(sys.argv[1])"


def output_of(*command: str, **more: object) -> str:
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, **more).stdout


def pip_wheel(folder: Path, into: Path, **environment: str) -> "subprocess.CompletedProcess[str]":
    faulthandler.cancel_dump_traceback_later()  # Otherwise pytest would report a slow build as hung.
    command = [sys.executable, "-m", "pip", "wheel", "-q", "--no-deps", "--no-build-isolation", "-w", into, folder]
    environment = {**os.environ, "PIP_DISABLE_PIP_VERSION_CHECK": "1", **environment}
    return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=600)


@pytest.fixture
def copy(tmp_path: Path) -> Path:
    """Copies the package without the surrounding repository, because a build leaves files in its source folder."""
    return Path(shutil.copytree(PACKAGE, tmp_path / "a" / "b" / "python", ignore=NOT_COPIED))


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Builds a wheel from the library and the command that `make lib` has built."""
    folder = tmp_path_factory.mktemp("wheel")
    shutil.copytree(PACKAGE, folder / "python", ignore=NOT_COPIED)
    prebuilt = {LIBRARY: next(_abi.library_paths()), COMMAND: BUILT_COMMAND}
    return only_wheel(pip_wheel(folder / "python", folder / "wheels", **prebuilt), folder)


def only_wheel(done: "subprocess.CompletedProcess[str]", tmp_path: Path) -> Path:
    """Checks that a build succeeded, and returns the one wheel that it produced."""
    assert done.returncode == 0, done.stdout + done.stderr
    (wheel,) = (tmp_path / "wheels").iterdir()
    return wheel


def install(wheel: Path, tmp_path: Path) -> dict[str, str]:
    """Installs a wheel with pip, and returns an environment in which programs find only that installation."""
    target = tmp_path / "installed"
    environment = {k: v for k, v in os.environ.items() if k != "OARLOCK_LIBRARY"}
    environment.update(PYTHONPATH=str(target), PATH=str(target / "bin"))
    options = "-q", "--disable-pip-version-check", "--no-index", "--no-compile", "--target", str(target)
    output_of(sys.executable, "-m", "pip", "install", *options, str(wheel), env=environment, cwd="/")
    return environment


def check_installation(wheel: Path, tmp_path: Path) -> None:
    """Checks that the wheel's package and command work outside the repository."""
    where = {"env": install(wheel, tmp_path), "cwd": tmp_path}
    program = "import oarlock; print(oarlock.version(), oarlock.__file__)"
    assert str(tmp_path) in output_of(sys.executable, "-c", program, **where)
    output_of("oarlock", "init", "cluster.toml", **where)
    assert (tmp_path / "cluster.toml").is_file()
    for command in (["oarlock"], [sys.executable, "-m", "oarlock"]):
        done = subprocess.run([*command, "status", "no such file"], capture_output=True, text=True, **where)
        assert done.returncode == 2 and "no such file" in done.stderr, done


def test_a_wheel_has_the_library_inside_and_runs_outside_of_the_repository(wheel, tmp_path):
    with zipfile.ZipFile(wheel) as archive:
        assert {"oarlock/liboarlock.so.1", "oarlock/py.typed", "oarlock/_ffi/_abi.py"} <= set(archive.namelist())
    check_installation(wheel, tmp_path)


def test_a_prebuilt_library_alone_is_enough_for_a_wheel(copy, tmp_path):
    library = Path(shutil.copy(next(_abi.library_paths()), tmp_path / "liboarlock.so.1"))
    made = only_wheel(pip_wheel(copy, tmp_path / "wheels", **{LIBRARY: str(library)}), tmp_path)
    with zipfile.ZipFile(made) as archive:
        assert not [name for name in archive.namelist() if name.endswith("LICENSES")]
        (metadata,) = (name for name in archive.namelist() if name.endswith("/METADATA"))
        assert b"License-File: LICENSES" not in archive.read(metadata)
    done = subprocess.run(["oarlock"], capture_output=True, text=True, env=install(made, tmp_path), cwd="/")
    assert done.returncode == 1 and "make wheel" in done.stderr, "without a prebuilt command, the entry point explains"


def test_the_wheel_is_tagged_for_glibc_2_28_and_needs_no_newer_symbol(wheel):
    needed = output_of("objdump", "-p", next(_abi.library_paths()), BUILT_COMMAND)
    assert max(int(minor) for minor in re.findall(r"GLIBC_2\.(\d+)", needed)) <= 28
    tag = f"py3-none-manylinux_2_28_{os.uname().machine}"
    assert wheel.name.endswith(f"-{tag}.whl")
    with zipfile.ZipFile(wheel) as archive:
        (about,) = (name for name in archive.namelist() if name.endswith(".dist-info/WHEEL"))
        assert f"\nTag: {tag}\n" in archive.read(about).decode()


@pytest.mark.parametrize(
    ("variable", "symbol", "flags", "tag"),
    [
        (LIBRARY, "gettid", "", "manylinux_2_30_"),  # glibc 2.30 added gettid.
        (COMMAND, "gettid", "", "manylinux_2_30_"),
        (LIBRARY, "getpid", "-Wl,--no-as-needed -lstdc++", "linux_"),
    ],
)
def test_the_tag_follows_what_the_binaries_need(copy, tmp_path, variable, symbol, flags, tag):
    def compile_caller_of(function: str, name: str, *options: str) -> str:
        source = f"int {function}(void);\nint call(void) {{ return {function}(); }}\n"
        output_of("gcc", "-shared", "-fPIC", "-x", "c", "-", "-o", str(tmp_path / name), *options, input=source)
        return str(tmp_path / name)

    prebuilt = dict.fromkeys((LIBRARY, COMMAND), compile_caller_of("getpid", "old.so"))
    prebuilt[variable] = compile_caller_of(symbol, "new.so", *flags.split())
    assert f"-py3-none-{tag}" in only_wheel(pip_wheel(copy, tmp_path / "wheels", **prebuilt), tmp_path).name


def test_binaries_for_different_architectures_are_refused(copy, tmp_path):
    header = bytearray(Path(sys.executable).read_bytes())
    header[18] ^= 1  # This byte is part of the machine number.
    (tmp_path / "command").write_bytes(header)
    prebuilt = {LIBRARY: next(_abi.library_paths()), COMMAND: str(tmp_path / "command")}
    done = pip_wheel(copy, tmp_path / "wheels", **prebuilt)
    assert done.returncode != 0 and "different architectures" in done.stdout + done.stderr


def test_a_wheel_includes_the_licence_of_every_linked_module(wheel):
    modules = re.findall(r"^\tdep\t(\S+)\t(\S+)", output_of("go", "version", "-m", next(_abi.library_paths()), BUILT_COMMAND), flags=re.M)
    assert len(modules) > 20
    with zipfile.ZipFile(wheel) as archive:
        files = {name.partition(".dist-info/")[2]: name for name in archive.namelist()}
        (named,) = re.findall(r"^License-File: (.*)$", archive.read(files["METADATA"]).decode(), flags=re.M)
        texts = archive.read(files[f"licenses/{named}"]).decode()
    headings = set(re.findall(r"^======== (.*): [^:/]*$", texts, flags=re.M))
    assert {"github.com/oarlock/oarlock", "Go"} | {f"{name} {version}" for name, version in modules} <= headings
    assert (ROOT / "LICENSE").read_text() in texts


def read_dist_info(wheel: Path, name: str) -> str:
    with zipfile.ZipFile(wheel) as archive:
        (path,) = (path for path in archive.namelist() if path.endswith(f".dist-info/{name}"))
        return archive.read(path).decode()


def licences_in(text: str) -> set[str]:
    """Returns the SPDX names of the known licences in a file, which may have several."""
    text = " ".join(text.split())
    found = set()
    if "Permission is hereby granted, free of charge" in text:
        found.add("MIT")
    if re.search(r"Apache License,? Version 2\.0", text):
        found.add("Apache-2.0")
    for clauses in text.split("Redistribution and use in source and binary forms")[1:]:
        found.add("BSD-3-Clause" if "endorse or promote" in clauses else "BSD-2-Clause")
    return found


def test_the_licence_expression_names_exactly_the_licences_of_the_linked_code(wheel: Path) -> None:
    linked: set[str] = set()
    for section in re.split(r"^======== ", read_dist_info(wheel, "licenses/LICENSES"), flags=re.M)[1:]:
        heading, _, text = section.partition("\n")
        # Go links BoringSSL only with GOEXPERIMENT=boringcrypto.
        if heading.endswith(("NOTICE", "PATENTS", "crypto/internal/boring/LICENSE")):
            continue
        found = licences_in(text)
        assert found, f"{heading} has an unknown licence: read it, and add it to licences_in and to pyproject.toml"
        linked |= found
    metadata = email.message_from_string(read_dist_info(wheel, "METADATA"))
    assert metadata["License-Expression"] == " AND ".join(sorted(linked))


def test_the_description_has_no_link_that_works_only_in_the_repository(wheel: Path) -> None:
    description = read_dist_info(wheel, "METADATA").partition("\n\n")[2]
    assert description.startswith("# oarlock")
    assert not re.findall(r"\]\((?!https://).*?\)", description)


def test_a_module_without_a_licence_fails_the_build(tmp_path):
    for module, source in (("a", "package main\nimport _ \"example.com/b\"\nfunc main() {}\n"), ("b", "package b\n")):
        (tmp_path / module).mkdir()
        (tmp_path / module / "go.mod").write_text(f"module example.com/{module}\n\ngo 1.26\n")
        (tmp_path / module / f"{module}.go").write_text(source)
    with (tmp_path / "a" / "go.mod").open("a") as more:
        more.write("require example.com/b v1.0.0\nreplace example.com/b => ../b\n")
    (tmp_path / "a" / "LICENSE").write_text("of a\n")
    command = ["sh", str(ROOT / "scripts" / "licences.sh"), "."]
    done = subprocess.run(command, cwd=tmp_path / "a", capture_output=True, text=True)
    assert done.returncode != 0 and "example.com/b" in done.stderr and "no licence text" in done.stderr
    assert "example.com/a" not in done.stderr
    (tmp_path / "b" / "COPYING").write_text("of b\n")
    texts = output_of(*command, cwd=tmp_path / "a")
    assert "of a\n" in texts and "of b\n" in texts and "The Go Authors" in texts


def test_a_build_lists_missing_tools_and_where_to_get_them(copy, tmp_path):
    (tmp_path / "no tools").mkdir()
    done = pip_wheel(copy, tmp_path / "wheels", PATH=str(tmp_path / "no tools"))
    output = done.stdout + done.stderr
    assert done.returncode != 0
    for what in ("Go, which compiles the library: https://go.dev/dl", "apt install gcc", "Run pip in a clone"):
        assert what in output


def plant_script(folder: Path) -> Path:
    """Creates scripts/lib.sh in a folder that is not the repository. Returns the file that the script creates if it is
    run."""
    (folder / "scripts").mkdir()
    (folder / "scripts" / "lib.sh").write_text(f"touch '{folder / 'ran'}'\nexit 1\n")
    return folder / "ran"


def test_a_build_runs_no_script_from_an_unrelated_parent_folder(copy, tmp_path):
    ran = plant_script(tmp_path / "a")
    done = pip_wheel(copy, tmp_path / "wheels")
    assert done.returncode != 0 and "Run pip in a clone" in done.stdout + done.stderr
    assert not ran.exists()


@pytest.mark.long
def test_a_wheel_can_be_built_from_the_sdist_alone(tmp_path):
    clone = tmp_path / "clone"
    shutil.copytree(ROOT, clone, ignore=NOT_COPIED)
    output_of(sys.executable, "-c", MAKE_SDIST, str(tmp_path), cwd=clone / "bindings" / "python")
    shutil.rmtree(clone)
    (packed,) = tmp_path.glob("oarlock-*.tar.gz")
    (tmp_path / "unpacked" / "here").mkdir(parents=True)
    with tarfile.open(packed) as archive:
        assert not [name for name in archive.getnames() if name.endswith("_test.go")]
        archive.extractall(tmp_path / "unpacked" / "here")
    ran = plant_script(tmp_path / "unpacked")
    (folder,) = (tmp_path / "unpacked" / "here").iterdir()
    # Go's cache has most packages, but linking takes a while.
    wheel = only_wheel(pip_wheel(folder, tmp_path / "wheels"), tmp_path)
    assert not ran.exists()
    check_installation(wheel, tmp_path)


def test_making_an_sdist_without_the_go_sources_fails(copy, tmp_path):
    command = [sys.executable, "-c", MAKE_SDIST, str(tmp_path)]
    done = subprocess.run(command, cwd=copy, capture_output=True, text=True)
    assert done.returncode != 0 and "cannot make an sdist. It needs a clone" in done.stderr
    assert not list(tmp_path.glob("*.tar.gz"))

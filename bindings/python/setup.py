"""Builds a wheel with the library inside, liboarlock.so.1, from the Go sources of the repository around this folder. An
sdist contains these sources.

OARLOCK_LIBRARY_PREBUILT names a library that was built already: no Go, no gcc. The file LICENSES beside it goes along.
"""

import os
import shutil
import struct
import subprocess
import sys
from pathlib import Path

from setuptools import Distribution, setup
from setuptools.command.bdist_wheel import bdist_wheel
from setuptools.command.build_py import build_py
from setuptools.command.sdist import sdist

HERE = Path(__file__).resolve().parent
INSIDE = HERE / "library"  # the Go sources in an sdist
NAME = "liboarlock.so.1"
LICENCES = "LICENSES"  # of all that is linked into the library, as scripts/licences.sh collects them
MODULE = "module github.com/oarlock/oarlock"
MORE_SOURCES = (  # what a build of the library takes beside the Go packages
    "go.mod", "go.sum", "LICENSE", "scripts/lib.sh", "scripts/licences.sh", "scripts/overlay.sh",
    "bindings/c/include/oarlock.h",
)  # fmt: skip

# The files of glibc. A library that needs no others has a manylinux tag.
GLIBC = {"libc.so.6", "libm.so.6", "libdl.so.2", "librt.so.1", "libpthread.so.0", "libresolv.so.2"}
# The machines by their numbers in ELF files, each with the name of its loader.
MACHINES = {62: ("x86_64", "ld-linux-x86-64.so.2"), 183: ("aarch64", "ld-linux-aarch64.so.1")}


def sources() -> "Path | None":
    """Where the Go sources are: in this folder, or in the repository that it is a part of. Any other folder above this
    one can be anybody's (an sdist is often unpacked in /tmp), and nothing in it is run."""

    def ours(root: Path) -> bool:
        go_mod = root / "go.mod"
        return go_mod.is_file() and MODULE in go_mod.read_text(encoding="utf-8").splitlines()

    if ours(INSIDE):
        return INSIDE
    around = HERE.parent.parent
    return around if around / "bindings" / "python" == HERE and ours(around) else None


def missing() -> "list[str]":
    """What a build of the library lacks on this machine, with where to get it."""
    found = []
    if not sys.platform.startswith("linux"):
        found.append(f"Linux with glibc: the library runs nowhere else yet, and this is {sys.platform}")
    if sources() is None:
        found.append(f"the repository around {HERE}. Run pip in a clone: pip install ./bindings/python")
    if shutil.which("go") is None:
        found.append("Go, which compiles the library: https://go.dev/dl")
    if shutil.which(os.environ.get("CC", "gcc")) is None:
        found.append("gcc, which compiles the library's C side: apt install gcc (Debian), dnf install gcc (Fedora)")
    return found


def licences_of(built: Path) -> "Path | None":
    """The licences beside a library. One that was built by an earlier version comes without them."""
    path = built.with_name(LICENCES)
    return path if path.is_file() else None


def library() -> Path:
    """The library, built if need be. Its licences are beside it."""
    prebuilt = os.environ.get("OARLOCK_LIBRARY_PREBUILT")
    if prebuilt:
        if not Path(prebuilt).is_file():
            raise SystemExit(f"oarlock: OARLOCK_LIBRARY_PREBUILT is {prebuilt}, and there is no such file: run make lib")
        if licences_of(Path(prebuilt)) is None:
            print(f"oarlock: warning: no {LICENCES} beside {prebuilt}: do not pass the wheel on without them", flush=True)
        return Path(prebuilt)
    lacking, root = missing(), sources()
    if lacking or root is None:
        raise SystemExit("oarlock: cannot build liboarlock. Missing:\n" + "".join(f"  - {what}\n" for what in lacking))
    print(f"oarlock: building {NAME} with Go (the first time this compiles a minute or two)", flush=True)
    subprocess.run(["sh", str(root / "scripts" / "lib.sh"), "shared"], cwd=root, check=True)
    return root / "build" / "lib" / NAME


def needs(path: Path) -> "tuple[int, set[str], set[str]]":
    """The machine that a shared library is for, the files that it needs, and the versions of their symbols, such as
    GLIBC_2.34."""
    data = path.read_bytes()
    if data[:6] != b"\x7fELF\x02\x01":
        raise SystemExit(f"oarlock: {path} is not a library for a 64-bit little-endian Linux machine")
    (machine,), (table,) = struct.unpack_from("<H", data, 18), struct.unpack_from("<Q", data, 40)
    size, count = struct.unpack_from("<HH", data, 58)
    sections = [struct.unpack_from("<IIQQQQIIQQ", data, table + size * number) for number in range(count)]
    files, versions = set(), set()

    def text(section: int, at: int) -> str:
        start = sections[section][4] + at
        return data[start : data.index(b"\0", start)].decode()

    for _, kind, _, _, at, length, strings, entries, _, _ in sections:
        if kind == 6:  # SHT_DYNAMIC
            for tag, value in struct.iter_unpack("<QQ", data[at : at + length]):
                if tag == 1:  # DT_NEEDED
                    files.add(text(strings, value))
        if kind == 0x6FFFFFFE:  # SHT_GNU_verneed
            for _ in range(entries):
                _, symbols, _, first, following = struct.unpack_from("<HHIII", data, at)
                symbol = at + first
                for _ in range(symbols):
                    _, _, _, name, step = struct.unpack_from("<IHHII", data, symbol)
                    versions.add(text(strings, name))
                    symbol += step
                at += following
    return machine, files, versions


def platform_of(path: Path) -> "str | None":
    """The platform tag of a library: manylinux with the oldest glibc that has all its symbols. None if it needs more
    files than those of glibc."""
    machine, files, versions = needs(path)
    name, loader = MACHINES.get(machine, ("", ""))
    if not name or not files <= GLIBC | {loader}:
        return None
    minors = [int(version.split(".")[1]) for version in versions if version.startswith("GLIBC_2.")]
    return f"manylinux_2_{max([17, *minors])}_{name}"  # 17: the oldest tag that both machines have


class PlatformDistribution(Distribution):
    """Says that it has machine code, so that it is installed where that belongs."""

    oarlock_library: "Path | None" = None  # once it is built

    def has_ext_modules(self) -> bool:
        return True


class BuildWithLibrary(build_py):
    """Puts the library beside the package's files."""

    def run(self) -> None:
        super().run()
        if not self.editable_mode:
            into = Path(self.build_lib) / "oarlock"
            into.mkdir(parents=True, exist_ok=True)
            self.distribution.oarlock_library = library()
            shutil.copyfile(self.distribution.oarlock_library, into / NAME)


class PlatformWheel(bdist_wheel):
    """Any Python 3, and each system that can load the library: it is called through ctypes and knows no Python."""

    def get_tag(self) -> "tuple[str, str, str]":
        built = self.distribution.oarlock_library
        return ("py3", "none", (built and platform_of(built)) or super().get_tag()[2])

    def egg2dist(self, egginfo_path: str, distinfo_path: str) -> None:
        super().egg2dist(egginfo_path, distinfo_path)
        prebuilt = os.environ.get("OARLOCK_LIBRARY_PREBUILT")  # pip asks for the metadata before anything is built
        if prebuilt and licences_of(Path(prebuilt)) is None:
            return
        metadata = Path(distinfo_path) / "METADATA"
        headers, end, description = metadata.read_text(encoding="utf-8").partition("\n\n")
        metadata.write_text(f"{headers}\nLicense-File: {LICENCES}{end}{description}", encoding="utf-8")

    def write_wheelfile(self, wheelfile_base: str, *arguments: str) -> None:
        super().write_wheelfile(wheelfile_base, *arguments)
        built = self.distribution.oarlock_library
        licences = built and licences_of(built)  # an editable install distributes nothing
        if licences:
            into = Path(wheelfile_base) / "licenses"
            into.mkdir(exist_ok=True)
            shutil.copyfile(licences, into / LICENCES)


class SourcesWithLibrary(sdist):
    """An sdist has the Go sources that the library is built from, and so needs nothing from outside of itself."""

    def make_release_tree(self, base_dir: str, files: "list[str]") -> None:
        root = sources()
        if root is None or shutil.which("go") is None:
            raise SystemExit(
                "oarlock: cannot make an sdist. It needs a clone, with the library's Go sources, "
                "and Go, which lists them: https://go.dev/dl"
            )
        super().make_release_tree(base_dir, files)
        # The folders of this module's packages, and the files that are embedded from below them.
        wanted = "{{.Dir}}{{$dir := .Dir}}{{range .EmbedFiles}}\n{{$dir}}/{{.}}{{end}}"
        wanted = "{{if .Module}}{{if .Module.Main}}" + wanted + "{{end}}{{end}}"
        command = ["go", "list", "-deps", "-tags", "pebblegozstd", "-f", wanted, "./capi", "./cmd/oarlock"]
        listed = subprocess.run(command, cwd=root, check=True, stdout=subprocess.PIPE, text=True).stdout.split("\n")
        paths = [root / name for name in MORE_SOURCES]
        for path in map(Path, filter(None, listed)):
            paths += [file for file in path.iterdir() if file.is_file()] if path.is_dir() else [path]
        for path in paths:
            if not path.name.endswith("_test.go"):
                into = Path(base_dir) / INSIDE.name / path.relative_to(root)
                into.parent.mkdir(parents=True, exist_ok=True)
                shutil.copyfile(path, into)


setup(
    distclass=PlatformDistribution,
    cmdclass={"build_py": BuildWithLibrary, "bdist_wheel": PlatformWheel, "sdist": SourcesWithLibrary},
)

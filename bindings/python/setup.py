"""Builds a wheel that contains the library, liboarlock.so.1, and the oarlock command. Both are compiled from the Go
sources of the surrounding repository, or from the copy of these sources in an sdist.

To build without Go and gcc, set OARLOCK_LIBRARY_PREBUILT and OARLOCK_COMMAND_PREBUILT to the paths of the two files.
The wheel then also includes the file LICENSES from the library's directory.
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
SDIST_SOURCES = HERE / "library"  # An sdist keeps the Go sources here.
LIBRARY = "liboarlock.so.1"
COMMAND = "bin/oarlock"
LICENCES = "LICENSES"  # scripts/licences.sh writes the licences of all linked code to this file.
MODULE = "module github.com/oarlock/oarlock"
EXTRA_SOURCES = (  # A build needs these files in addition to the Go packages.
    "go.mod", "go.sum", "LICENSE", "scripts/lib.sh", "scripts/licences.sh", "scripts/overlay.sh",
    "scripts/compiler.sh", "scripts/toolchain.sh", "bindings/c/include/oarlock.h",
)  # fmt: skip

# These libraries are part of glibc. A binary that needs no others can have a manylinux tag.
GLIBC_FILES = {"libc.so.6", "libm.so.6", "libdl.so.2", "librt.so.1", "libpthread.so.0", "libresolv.so.2"}
# MACHINES maps the machine number in an ELF header to the architecture's name and its loader.
MACHINES = {62: ("x86_64", "ld-linux-x86-64.so.2"), 183: ("aarch64", "ld-linux-aarch64.so.1")}
# The library is not tested on a glibc before 2.28, so the tag never claims one, however old the symbols are.
GLIBC_MINOR_MIN = 28
# A file can also need a feature of the loader. The values are the minor versions of glibc that added the features.
GLIBC_FEATURES = {"GLIBC_ABI_DT_RELR": 36}


def source_root() -> "Path | None":
    """Returns the directory with the Go sources, which is either inside an sdist or the surrounding repository. An
    sdist is often unpacked in /tmp, where the parent directories may belong to anybody, so their scripts must never be
    run."""

    def is_oarlock_module(root: Path) -> bool:
        go_mod = root / "go.mod"
        return go_mod.is_file() and MODULE in go_mod.read_text(encoding="utf-8").splitlines()

    if is_oarlock_module(SDIST_SOURCES):
        return SDIST_SOURCES
    repository = HERE.parent.parent
    return repository if repository / "bindings" / "python" == HERE and is_oarlock_module(repository) else None


def missing_requirements() -> "list[str]":
    """Lists the tools that a build needs and this machine lacks, and where to get them."""
    found = []
    if not sys.platform.startswith("linux"):
        found.append(f"Linux with glibc: the library runs nowhere else yet, and this is {sys.platform}")
    if source_root() is None:
        found.append(f"the repository around {HERE}. Run pip in a clone: pip install ./bindings/python")
    if shutil.which("go") is None:
        found.append("Go, which compiles the library: https://go.dev/dl")
    if shutil.which("readelf") is None:
        found.append("readelf, which lists the symbols of glibc: apt install binutils (Debian)")
    if shutil.which(os.environ.get("CC", "gcc")) is None:
        found.append("gcc, which compiles the library's C side: apt install gcc (Debian), dnf install gcc (Fedora)")
    return found


def find_licences(built: Path) -> "Path | None":
    """Returns the licence file in a library's directory, or None if there is none."""
    path = built.with_name(LICENCES)
    return path if path.is_file() else None


def prebuilt_file(variable: str) -> "Path | None":
    """Returns the path in an environment variable, or None if the variable is not set."""
    path = os.environ.get(variable)
    if path and not Path(path).is_file():
        raise SystemExit(f"oarlock: {variable} is {path}, and there is no such file: run make lib")
    return Path(path) if path else None


def build_binaries() -> "dict[str, Path]":
    """Returns the library and the command by their names in the package. Compiles them unless they are prebuilt."""
    library, command = prebuilt_file("OARLOCK_LIBRARY_PREBUILT"), prebuilt_file("OARLOCK_COMMAND_PREBUILT")
    if library is None:
        lacking, root = missing_requirements(), source_root()
        if lacking or root is None:
            raise SystemExit("oarlock: cannot build liboarlock. Missing:\n" + "".join(f"  - {what}\n" for what in lacking))
        print(f"oarlock: building {LIBRARY} and the command with Go (the first build takes minutes)", flush=True)
        subprocess.run(["sh", str(root / "scripts" / "lib.sh"), "wheel"], cwd=root, check=True)
        library, command = root / "build" / "lib" / LIBRARY, command or root / "build" / "bin" / "oarlock"
    if find_licences(library) is None:
        print(f"oarlock: warning: no {LICENCES} beside {library}: do not distribute the wheel without them", flush=True)
    if command is None:
        print("oarlock: warning: OARLOCK_COMMAND_PREBUILT is not set: the wheel lacks the oarlock command", flush=True)
        return {LIBRARY: library}
    if read_elf_needs(library)[0] != read_elf_needs(command)[0]:
        raise SystemExit(f"oarlock: {library} and {command} were built for different architectures")
    return {LIBRARY: library, COMMAND: command}


def read_elf_needs(path: Path) -> "tuple[int, set[str], set[str]]":
    """Returns an ELF file's machine number, the libraries that it needs, and the symbol versions that it needs, such as
    GLIBC_2.28."""
    data = path.read_bytes()
    if data[:6] != b"\x7fELF\x02\x01":
        raise SystemExit(f"oarlock: {path} is not a binary for a 64-bit little-endian Linux machine")
    (machine,), (table,) = struct.unpack_from("<H", data, 18), struct.unpack_from("<Q", data, 40)
    size, count = struct.unpack_from("<HH", data, 58)
    sections = [struct.unpack_from("<IIQQQQIIQQ", data, table + size * number) for number in range(count)]
    files, versions = set(), set()

    def text(section: int, offset: int) -> str:
        start = sections[section][4] + offset
        return data[start : data.index(b"\0", start)].decode()

    for _, kind, _, _, offset, length, strings, entries, _, _ in sections:
        if kind == 6:  # SHT_DYNAMIC
            for tag, value in struct.iter_unpack("<QQ", data[offset : offset + length]):
                if tag == 1:  # DT_NEEDED
                    files.add(text(strings, value))
        if kind == 0x6FFFFFFE:  # SHT_GNU_verneed
            for _ in range(entries):
                _, symbols, _, first, following = struct.unpack_from("<HHIII", data, offset)
                symbol = offset + first
                for _ in range(symbols):
                    _, _, _, name, step = struct.unpack_from("<IHHII", data, symbol)
                    versions.add(text(strings, name))
                    symbol += step
                offset += following
    return machine, files, versions


def platform_tag(paths: "list[Path]") -> "str | None":
    """Returns the manylinux tag of the oldest supported glibc that has every symbol that the files need. Returns None
    if they need a library that is not part of glibc."""
    minor, architecture = GLIBC_MINOR_MIN, ""
    for path in paths:
        machine, files, versions = read_elf_needs(path)
        architecture, loader = MACHINES.get(machine, ("", ""))
        numbered = {version for version in versions if version.startswith("GLIBC_2.")}
        if not architecture or not files <= GLIBC_FILES | {loader} or versions - numbered - GLIBC_FEATURES.keys():
            return None
        minor = max(minor, *(GLIBC_FEATURES.get(version) or int(version.split(".")[1]) for version in versions), 0)
    return f"manylinux_2_{minor}_{architecture}"


class PlatformDistribution(Distribution):
    """A distribution with machine code, which pip installs in the platform-specific directory."""

    oarlock_binaries: "dict[str, Path]" = {}  # BuildWithLibrary sets this to the result of build_binaries.

    def has_ext_modules(self) -> bool:
        return True


class BuildWithLibrary(build_py):
    """Copies the library and the command into the package."""

    def run(self) -> None:
        super().run()
        if not self.editable_mode:
            package = Path(self.build_lib) / "oarlock"
            (package / COMMAND).unlink(missing_ok=True)  # An earlier build may have left a command of another version.
            self.distribution.oarlock_binaries = build_binaries()
            for name, source in self.distribution.oarlock_binaries.items():
                (package / name).parent.mkdir(parents=True, exist_ok=True)
                shutil.copyfile(source, package / name)
                (package / name).chmod(0o755)


class PlatformWheel(bdist_wheel):
    """A wheel for any Python 3 on one platform. The library is called through ctypes, so it does not depend on the
    Python version."""

    def get_tag(self) -> "tuple[str, str, str]":
        paths = list(self.distribution.oarlock_binaries.values())
        return ("py3", "none", (paths and platform_tag(paths)) or super().get_tag()[2])

    def egg2dist(self, egginfo_path: str, distinfo_path: str) -> None:
        super().egg2dist(egginfo_path, distinfo_path)
        prebuilt = os.environ.get("OARLOCK_LIBRARY_PREBUILT")  # pip requests the metadata before the build.
        if prebuilt and find_licences(Path(prebuilt)) is None:
            return
        metadata = Path(distinfo_path) / "METADATA"
        headers, end, description = metadata.read_text(encoding="utf-8").partition("\n\n")
        metadata.write_text(f"{headers}\nLicense-File: {LICENCES}{end}{description}", encoding="utf-8")

    def write_wheelfile(self, wheelfile_base: str, *arguments: str) -> None:
        super().write_wheelfile(wheelfile_base, *arguments)
        built = self.distribution.oarlock_binaries.get(LIBRARY)
        licences = built and find_licences(built)  # An editable install contains no library.
        if licences:
            target = Path(wheelfile_base) / "licenses"
            target.mkdir(exist_ok=True)
            shutil.copyfile(licences, target / LICENCES)


class SourcesWithLibrary(sdist):
    """An sdist that includes the Go sources, so it can be built without the repository."""

    def make_release_tree(self, base_dir: str, files: "list[str]") -> None:
        root = source_root()
        if root is None or shutil.which("go") is None:
            raise SystemExit(
                "oarlock: cannot make an sdist. It needs a clone, with the library's Go sources, "
                "and Go, which lists them: https://go.dev/dl"
            )
        super().make_release_tree(base_dir, files)
        # The template prints the directories of this module's packages, and the files that they embed.
        template = "{{.Dir}}{{$dir := .Dir}}{{range .EmbedFiles}}\n{{$dir}}/{{.}}{{end}}"
        template = "{{if .Module}}{{if .Module.Main}}" + template + "{{end}}{{end}}"
        go = ["sh", "-c", '. scripts/toolchain.sh && exec "$GO" "$@"', "go"]
        command = [*go, "list", "-deps", "-tags", "pebblegozstd", "-f", template, "./capi", "./cmd/oarlock"]
        listed = subprocess.run(command, cwd=root, check=True, stdout=subprocess.PIPE, text=True).stdout.split("\n")
        paths = [root / name for name in EXTRA_SOURCES]
        for path in map(Path, filter(None, listed)):
            paths += [file for file in path.iterdir() if file.is_file()] if path.is_dir() else [path]
        for path in paths:
            if not path.name.endswith("_test.go"):
                target = Path(base_dir) / SDIST_SOURCES.name / path.relative_to(root)
                target.parent.mkdir(parents=True, exist_ok=True)
                shutil.copyfile(path, target)


setup(
    distclass=PlatformDistribution,
    cmdclass={"build_py": BuildWithLibrary, "bdist_wheel": PlatformWheel, "sdist": SourcesWithLibrary},
)

"""Lists the anchors that the references must have. It shares nothing with their generators, so that it finds their gaps."""

import importlib
import pkgutil
import re
import subprocess
from collections.abc import Iterator


def output(*command: str) -> str:
    return subprocess.run(command, check=True, capture_output=True, text=True).stdout


def commands(*words: str) -> Iterator[str]:
    """Asks the shell completion for the subcommands."""
    yield "-".join(["oarlock", *words])
    if words != ("help",):  # Its arguments are the other commands.
        for child in re.findall(r"(?m)^(\w[\w-]*)\t", output("build/bin/oarlock", "__complete", *words, "")):
            yield from commands(*words, child)


def c() -> set[str]:
    """Takes the names that the preprocessor sees, and those that the library exports. Private names end in "_"."""
    text = output("gcc", "-E", "-dD", "bindings/c/include/oarlock.h")
    text += output("nm", "-D", "--defined-only", "build/lib/liboarlock.so.1")
    return {name for name in re.findall(r"\b(?:oar_|OAR_[A-Z])\w+", text) if not name.endswith("_")} - {"OAR_API", "OAR_API_CHECKED"}


def members(kind: type) -> set[str]:
    own = [base for base in kind.__mro__ if base.__module__.startswith("oarlock")]
    names = {name for base in own for name in [*vars(base), *getattr(base, "__annotations__", ())]}
    return {name for name in names.union(getattr(kind, "__members__", ())) if not name.startswith("_")}


def python() -> Iterator[str]:
    """Imports the package. A member needs an entry only under the first name of its first public class."""
    found = pkgutil.iter_modules(importlib.import_module("oarlock").__path__, "oarlock.")
    classes: dict[type, str] = {}
    for path in ["oarlock", *(module.name for module in found if "._" not in module.name)]:
        yield path
        module = importlib.import_module(path)
        for name in module.__all__:
            yield f"{path}.{name}"
            if isinstance(getattr(module, name), type):
                classes.setdefault(getattr(module, name), f"{path}.{name}")
    for kind, path in classes.items():
        inherited = {name for base in kind.__mro__[1:] if base in classes for name in members(base)}
        yield from (f"{path}.{name}" for name in members(kind) - inherited)


def by_page() -> dict[str, set[str]]:
    return {
        "docs/reference/commands.html": set(commands()),
        "docs/reference/c.html": c(),
        "docs/reference/python.html": set(python()),
    }

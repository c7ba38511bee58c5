"""The borders between the package's folders. The rules also cover imports inside functions and for type checkers."""

from __future__ import annotations

import ast
import functools
import graphlib
import pickle
from collections.abc import Iterator
from importlib.util import resolve_name
from pathlib import Path

import pytest

import oarlock
from oarlock import aio, collections, testing

PACKAGE = Path(__file__).resolve().parents[1] / "oarlock"

# What each subpackage may import.
BELOW = {
    "_ffi": {"_errors", "_status"},
    "_values": {"_failures", "_levels", "_locks", "_msgpack", "_running", "_table", "_timers", "_warnings"},
    "_tables": {"_values", "_failures", "_levels", "_locks", "_msgpack", "_plain_rows", "_ranges", "_running", "_table", "_timers", "_topics", "_warnings"},
    "_classes": {
        "_tables", "_values", "_errors", "_failures", "_levels", "_locks", "_machine", "_msgpack", "_running", "_table", "_timers", "_topics", "_warnings",
    },
}
FOLDERS = {*BELOW, "_classes._lint", "_testing"}

# All that other modules take from the search for mistakes. Each name only warns, refuses or delays. Code that decides a
# schema, a result, a hash or a snapshot belongs outside that folder.
FROM_LINT = {
    "_classes._active_methods": {"result_check"},
    "_classes._replicated": {
        "Assignments", "CHECKS", "Entrance", "InitialContainers", "LooseStateWarnings", "Program", "changed_decimal_context",
        "checking_calls", "result_check", "search", "uncertain_locals",
    },
    "_replica": {"fields_without_default"},
}

# A program can pickle the instances of these classes, although it cannot import all of them from a public module.
PICKLED = {
    "_collection_calls": ("Empty", "EmptyTimeout"),
    "_connection": ("RejectedArguments", "RejectedMethod", "RejectedNumber"),
    "_decoded_calls": ("Call",),
    "_hold": ("LockLost",),
    "_report": ("CheckFailed", "Command", "Finding", "Report"),
}


@functools.cache
def import_statements(source: str) -> list[ast.Import | ast.ImportFrom]:
    return [node for node in ast.walk(ast.parse(source)) if isinstance(node, (ast.Import, ast.ImportFrom))]


def imported_names(source: str, package: str) -> Iterator[str]:
    """Yields the full name of everything that a module imports, such as ``oarlock._client.Client``."""
    for node in import_statements(source):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        else:
            origin = resolve_name("." * node.level + (node.module or ""), package)
            yield from (f"{origin}.{alias.name}" for alias in node.names)


def import_graph(sources: dict[str, str]) -> dict[str, set[str]]:
    """Returns the modules that each module imports. Their names are like ``_client`` and ``_values._types``."""
    graph = {module: set() for module in sources}
    for module, source in sources.items():
        for name in imported_names(source, f"oarlock.{module}".rpartition(".")[0]):
            package, *path = name.split(".")
            if package == "oarlock":
                candidates = (".".join(path[:length]) for length in range(len(path), 0, -1))
                graph[module].add(next((found for found in candidates if found in sources), "__init__"))
    return graph


def require_no_circle(sources: dict[str, str]) -> None:
    """Raises a CycleError that lists the modules of a circle."""
    graphlib.TopologicalSorter(import_graph(sources)).prepare()


@pytest.fixture(scope="module")
def sources():
    return {".".join(file.relative_to(PACKAGE).with_suffix("").parts): file.read_text(encoding="utf-8") for file in PACKAGE.rglob("*.py")}


def test_the_modules_import_each_other_in_no_circle(sources):
    assert "__init__" in sources
    require_no_circle(sources)


@pytest.mark.parametrize("folder", BELOW)
def test_the_imports_of_a_subpackage_point_down(sources, folder):
    graph = import_graph({module: source if module.startswith(f"{folder}.") else "" for module, source in sources.items()})
    assert any(graph.values())
    allowed = {folder, *BELOW[folder]}
    assert not [(module, name) for module, names in graph.items() for name in names if name.partition(".")[0] not in allowed]


def importers(sources: dict[str, str], target: str) -> dict[str, set[str]]:
    """Returns the modules outside a package that import from it, with the last part of each imported name."""
    found = {}
    for module, source in sources.items():
        names = imported_names(source, f"oarlock.{module}".rpartition(".")[0])
        taken = {name.rpartition(".")[2] for name in names if f"{name}.".startswith(f"{target}.")}
        if taken and not f"oarlock.{module}".startswith(f"{target}."):
            found[module] = taken
    return found


def test_only_ffi_imports_ctypes(sources):
    assert {module.partition(".")[0] for module in importers(sources, "ctypes")} == {"_ffi"}


def test_only_the_public_testing_module_imports_the_test_tools(sources):
    assert set(importers(sources, "oarlock._testing")) == {"testing"}


def test_other_modules_take_only_warnings_and_refusals_from_the_search_for_mistakes(sources):
    assert importers(sources, "oarlock._classes._lint") == FROM_LINT


def test_the_wheel_lists_every_subpackage(sources):
    folders = {module.rpartition(".")[0] for module in sources if "." in module}
    assert folders == FOLDERS
    settings = (PACKAGE.parent / "pyproject.toml").read_text(encoding="utf-8")
    assert all(f'"oarlock.{folder}"' in settings and f"{folder}.__init__" in sources for folder in folders)


def test_public_classes_stay_in_the_modules_that_pickles_name():
    public = (getattr(module, name) for module in (oarlock, aio, collections, testing) for name in module.__all__)
    assert [cls for cls in public if isinstance(cls, type) and set(cls.__module__.split(".")) & FOLDERS] == [testing.Cluster]
    with pytest.raises(TypeError, match="cannot be pickled"):
        pickle.dumps(object.__new__(testing.Cluster))


@pytest.mark.parametrize("module", PICKLED)
def test_pickles_of_releases_find_their_classes(module):
    for name in PICKLED[module]:
        assert pickle.loads(f"coarlock.{module}\n{name}\n.".encode()).__module__ == f"oarlock.{module}"


@pytest.mark.parametrize(
    "source",
    [
        "from . import a",
        "from . import A",
        "import oarlock",
        "import oarlock.a",
        "from oarlock.a import A",
        "def f():\n    from .a import A",
        "if TYPE_CHECKING:\n    from .a import A",
    ],
)
def test_every_form_of_import_can_close_a_circle(source):
    with pytest.raises(graphlib.CycleError):
        require_no_circle({"__init__": "from .a import A", "a": "from . import b", "b": source})

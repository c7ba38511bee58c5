"""The package's modules import each other in no circle, not even inside functions or for type checkers."""

from __future__ import annotations

import ast
import graphlib
from collections.abc import Iterator
from importlib.util import resolve_name
from pathlib import Path

import pytest

import oarlock
from oarlock import aio, collections, testing

PACKAGE = Path(__file__).resolve().parents[1] / "oarlock"

# What each subpackage may import.
BELOW = {
    "_values": {"_failures", "_levels", "_locks", "_msgpack", "_running", "_table", "_warnings"},
    "_tables": {"_values", "_failures", "_levels", "_locks", "_msgpack", "_plain_rows", "_ranges", "_running", "_table", "_warnings"},
    "_classes": {
        "_tables", "_values", "_errors", "_failures", "_levels", "_locks", "_machine", "_msgpack", "_running", "_table", "_topics", "_warnings",
    },
}


def imported_names(source: str, package: str) -> Iterator[str]:
    """Yields the full name of everything that a module imports, such as ``oarlock._client.Client``."""
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            origin = resolve_name("." * node.level + (node.module or ""), package)
            yield from (f"{origin}.{alias.name}" for alias in node.names)


def import_graph(sources: dict[str, str]) -> dict[str, set[str]]:
    """Returns the modules that each module imports. Their names are like ``_client`` and ``_values._types``."""
    graph = {module: set() for module in sources}
    for module, source in sources.items():
        for name in imported_names(source, f"oarlock.{module}".rpartition(".")[0]):
            package, *path = name.split(".")
            if package == "oarlock":
                candidates = (".".join(path[:length]) for length in (2, 1))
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


def test_the_wheel_lists_every_subpackage():
    folders = {file.parent.name for file in PACKAGE.glob("*/__init__.py")}
    assert folders == set(BELOW)
    settings = (PACKAGE.parent / "pyproject.toml").read_text(encoding="utf-8")
    assert all(f'"oarlock.{folder}"' in settings for folder in folders)


def test_public_classes_stay_in_the_modules_that_pickles_name():
    public = (getattr(module, name) for module in (oarlock, aio, collections, testing) for name in module.__all__)
    assert not [cls for cls in public if isinstance(cls, type) and set(cls.__module__.split(".")) & set(BELOW)]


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

"""The package's modules import each other in no circle, not even inside functions or for type checkers."""

from __future__ import annotations

import ast
import graphlib
from collections.abc import Iterator
from importlib.util import resolve_name
from pathlib import Path

import pytest

PACKAGE = Path(__file__).resolve().parents[1] / "oarlock"


def imported_names(source: str) -> Iterator[str]:
    """Yields the full name of everything that a module imports, such as ``oarlock._client.Client``."""
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            origin = resolve_name("." * node.level + (node.module or ""), "oarlock")
            yield from (f"{origin}.{alias.name}" for alias in node.names)


def require_no_circle(sources: dict[str, str]) -> None:
    """Raises a CycleError that lists the modules of a circle."""
    graph = graphlib.TopologicalSorter()
    for module, source in sources.items():
        for name in imported_names(source):
            package, *path = name.split(".")
            if package == "oarlock":
                graph.add(module, path[0] if path and path[0] in sources else "__init__")
    graph.prepare()


def test_the_modules_import_each_other_in_no_circle():
    sources = {file.stem: file.read_text(encoding="utf-8") for file in PACKAGE.glob("*.py")}
    assert "__init__" in sources
    require_no_circle(sources)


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

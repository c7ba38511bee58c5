"""Parses oarlock.h. The parser understands only the C constructs that the header uses."""

from __future__ import annotations

import functools
import re
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[3]
INCLUDE = ROOT / "bindings" / "c" / "include"


class Prototype(NamedTuple):
    result: str
    arguments: list[str]


def _header_without_comments() -> str:
    return re.sub(r"/\*.*?\*/", " ", (INCLUDE / "oarlock.h").read_text(), flags=re.S)


def _type_of(declaration: str) -> str:
    """Returns a parameter's type without const and without the name: "const char *path" becomes "char *"."""
    declaration = re.sub(r"\bconst\b", " ", declaration)
    match = re.fullmatch(r"\s*(\w+)\s*(\**)\s*\w*\s*", declaration)
    assert match, f"this parser does not read {declaration!r}"
    return f"{match[1]} {match[2]}".strip()


@functools.cache
def prototypes() -> dict[str, Prototype]:
    """Returns the prototype of every exported function."""
    found = {}
    for result, name, arguments in re.findall(r"(?m)^OAR_API(?:_CHECKED)?\s+([\w\s]*?[\s*]+)(oar_\w+)\(([^)]*)\);", _header_without_comments()):
        listed = [] if arguments.strip() == "void" else [_type_of(a) for a in arguments.split(",")]
        found[name] = Prototype(_type_of(result + " x"), listed)
    return found


def structs() -> dict[str, list[str]]:
    """Returns the member names of every struct, in order."""
    found = {}
    for name, body in re.findall(r"typedef struct (\w+) \{(.*?)\} \1;", _header_without_comments(), flags=re.S):
        members = []
        for member in filter(str.strip, body.split(";")):
            pointer = re.search(r"\(\*(\w+)\)", member)
            members += [pointer[1]] if pointer else [re.search(r"(\w+)(?:\[\d+\])?\s*$", one)[1] for one in member.split(",")]
        found[name] = members
    return found


def macro_list(name: str) -> list[list[str]]:
    """Returns the arguments of each entry of an X-macro list."""
    body = re.search(rf"#define {name}\(X\)((?:.*\\\n)*.*\n)", _header_without_comments())
    assert body, name
    return [re.split(r",\s*", line, maxsplit=3) for line in re.findall(r"\bX\((.*?)\)\s*\\?\n", body[1])]


def numbers() -> dict[str, int]:
    """Returns every event kind, and every #define whose value is a number or another of these names."""
    found = {name: int(number) for name, number, _ in macro_list("OAR_EVENT_LIST")}
    for name, value in re.findall(r"#define (OAR_(?!API)\w+) \(?(?:\(u?int64_t\))?(-?\w+?)u?\)?\s*\n", _header_without_comments()):
        found[name] = found[value] if value in found else int(value, 0)
    return found

"""Writes the ctypes declarations of oarlock.h into the Python package. Run it with `sh scripts/python.sh generate`."""

from __future__ import annotations

import ctypes
import re
import subprocess
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

from pycparser import CParser, c_ast  # type: ignore[import-untyped]

ROOT = Path(__file__).resolve().parents[1]
HEADER = ROOT / "bindings/c/include/oarlock.h"
OUTPUT = ROOT / "bindings/python/oarlock/_ffi/_header.py"
LINE_WIDTH = 120

NUMBERS = {
    "int": "c_int", "unsigned char": "c_ubyte", "size_t": "c_size_t", "int32_t": "c_int32", "int64_t": "c_int64",
    "uint16_t": "c_uint16", "uint32_t": "c_uint32", "uint64_t": "c_uint64",
}  # fmt: skip
# In a field or a callback, a pointer to any other struct is a plain address, which costs less. Python follows pointers to
# these structs, or needs the pointer to keep them alive.
FOLLOWED = {"oar_change", "oar_declaration", "oar_shard"}

HEAD = '''# Code generated from oarlock.h by `sh scripts/python.sh generate`. DO NOT EDIT.
"""The constants, structs and functions of oarlock.h, which documents them. Constants and structs lack its prefix."""

from __future__ import annotations

from ctypes import (
{imports}
)
from typing import Any

from ._abi_types import SizedStruct
'''


def preprocess(text: str, *flags: str) -> str:
    """Runs the preprocessor without the system's headers and without GCC's macros, because pycparser reads only standard C."""
    command = ["gcc", "-E", "-P", "-undef", "-nostdinc", "-D__inline__=", *flags, "-x", "c", "-"]
    return subprocess.run(command, input=re.sub(r"(?m)^#include.*", "", text), stdout=subprocess.PIPE, text=True, check=True).stdout


def parse(text: str) -> list[Any]:
    """Returns the declarations of a header. A last enum gives the value of each macro, under its name without OAR_."""
    macros = re.findall(r"(?m)^#define OAR_(\w+) +\S", preprocess(text, "-dD"))
    standard = [f"typedef int {name};" for name in NUMBERS if name.endswith("_t")]
    values = ", ".join(f"{name} = OAR_{name}" for name in macros if not name.startswith("API"))
    nodes: list[Any] = CParser().parse(preprocess("\n".join([*standard, text, f"enum {{ {values} }};"]))).ext
    return nodes[len(standard) :]


def value_of(node: Any) -> int:
    """Evaluates the expression of a macro."""
    if isinstance(node, c_ast.Constant):
        return int(node.value.rstrip("u"), 0)
    if isinstance(node, c_ast.UnaryOp) and node.op == "-":
        return -value_of(node.expr)
    if isinstance(node, c_ast.Cast):
        return converted(value_of(node.expr), node)
    if isinstance(node, c_ast.UnaryOp) and node.op == "~" and isinstance(node.expr, c_ast.Cast):
        return converted(~value_of(node.expr), node.expr)
    raise ValueError(f"cannot evaluate the macro with the expression {node}")


def converted(value: int, cast: Any) -> int:
    return int(getattr(ctypes, NUMBERS[name_of(cast.to_type.type)])(value).value)


def name_of(node: Any) -> str:
    """Returns the name of a type that is not a pointer, an array or a function."""
    return str(node.type.name) if isinstance(node.type, c_ast.Struct) else " ".join(node.type.names)


def class_name(struct: str) -> str:
    return struct.removeprefix("oar_").title().replace("_", "")


def wrapped(items: Iterable[str], indent: int) -> str:
    """Fills lines with the items of a list."""
    lines: list[str] = []
    for item in items:
        if not lines or len(f"{lines[-1]} {item},") > LINE_WIDTH:
            lines.append(" " * (indent - 1))
        lines[-1] += f" {item},"
    return "\n".join(lines)


class Declarations:
    """Translates the declarations of a header."""

    def __init__(self, text: str) -> None:
        nodes = parse(text)
        typedefs = {node.name: node.type for node in nodes if isinstance(node, c_ast.Typedef)}
        structs = {name: node.type.decls for name, node in typedefs.items() if isinstance(node.type, c_ast.Struct)}
        self._aliases = {name: node for name, node in typedefs.items() if name not in structs}
        self._handles = {name for name, fields in structs.items() if fields is None}
        self.structs: dict[str, list[Any]] = {name: fields for name, fields in structs.items() if fields is not None}
        self._functions = {node.name: node.type for node in nodes if isinstance(node, c_ast.Decl) and isinstance(node.type, c_ast.FuncDecl)}
        self._constants = {each.name: value_of(each.value) for each in nodes[-1].type.values.enumerators}

    def _type(self, node: Any, is_argument: bool = False) -> str:
        """Returns the source of a ctypes type. ``is_argument`` is true for the arguments of the library's own functions."""
        if isinstance(node, c_ast.ArrayDecl):
            return f"{self._type(node.type)} * {value_of(node.dim)}"
        if isinstance(node, c_ast.PtrDecl):
            return self._pointer(node.type, is_argument)
        name = name_of(node)
        if name in self._aliases:
            return self._type(self._aliases[name], is_argument)
        return "None" if name == "void" else NUMBERS[name]

    def _pointer(self, target: Any, is_argument: bool) -> str:
        if isinstance(target, c_ast.FuncDecl):
            return f"CFUNCTYPE({', '.join([self._type(target.type), *self._parameters(target, False)])})"
        if isinstance(target, c_ast.PtrDecl):
            # This output is memory for oar_free, or a handle. A c_char_p would copy the text, and lose its address.
            return f"POINTER({self._type(target) if 'const' in target.quals else 'c_void_p'})"
        name = name_of(target)
        if name == "char":
            return "c_char_p"
        if name in self.structs and (is_argument or name in FOLLOWED):
            return f"POINTER({class_name(name)})"
        is_address = name == "void" or name in self._handles or name in self.structs
        return "c_void_p" if is_address else f"POINTER({self._type(target)})"

    def _parameters(self, function: Any, is_argument: bool) -> list[str]:
        types = [self._type(parameter.type, is_argument) for parameter in function.args.params]
        return [] if types == ["None"] else types

    def _classes(self) -> Iterator[str]:
        for name in sorted(self.structs, key=lambda name: name not in FOLLOWED):  # The others may refer to those.
            fields = self.structs[name]
            base = "SizedStruct" if fields[0].name == "struct_size" else "Structure"
            listed = wrapped((f'("{field.name}", {self._type(field.type)})' for field in fields), 8)
            yield f"class {class_name(name)}({base}):\n    _fields_ = [\n{listed}\n    ]\n"

    def _prototypes(self) -> Iterator[str]:
        yield "# The type of each function's result, and those of its arguments."
        yield "FUNCTIONS: dict[str, tuple[Any, list[Any]]] = {"
        for name, function in self._functions.items():
            yield f'    "{name}": ({self._type(function.type)}, [{", ".join(self._parameters(function, True))}]),'
        yield "}\n"

    def module(self) -> str:
        """Returns the source of the Python module."""
        constants = "".join(f"{name} = {value}\n" for name, value in self._constants.items())
        body = "\n\n".join([constants, *self._classes(), "\n".join(self._prototypes())])
        imports = sorted(set(re.findall(r"\b(?:c_\w+|CFUNCTYPE|POINTER|Structure)\b", body)))
        return f"{HEAD.format(imports=wrapped(imports, 4))}\n{body}"


if __name__ == "__main__":
    OUTPUT.write_text(Declarations(HEADER.read_text(encoding="utf-8")).module(), encoding="utf-8")

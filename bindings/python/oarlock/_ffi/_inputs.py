"""Builds the arrays and the tables of callbacks that functions of oarlock.h take."""

from __future__ import annotations

from collections.abc import Callable
from ctypes import c_char_p, c_uint64, pointer
from typing import Any, Optional

from . import _header
from ._abi_types import SizedStruct


def string_array(strings: list[bytes]) -> Any:
    """Builds a C array of strings."""
    return (c_char_p * len(strings))(*strings)


def uint64_array(values: list[int]) -> Any:
    """Builds a C array of uint64_t."""
    return (c_uint64 * len(values))(*values)


def member_array(members: list[tuple[int, bytes]]) -> Any:
    """Builds a C array of members from (id, address) pairs."""
    return (_header.Member * len(members))(*(_header.Member(id=id, address=address) for id, address in members))


def change_array(items: list[tuple[int, int, bytes, Optional[bytes]]]) -> Any:
    """Builds a C array of changes from (kind, id, store, address) tuples."""
    store_type = _header.Change.type_of("store")
    return (_header.Change * len(items))(
        *(_header.Change(kind=kind, id=id, store=store_type(*store), address=address) for kind, id, store, address in items)
    )


def declaration_pointer(version_min: int, version_max: int, schema: list[bytes], has_tables: bool, level_max: int) -> Any:
    """Returns a pointer to a new oar_declaration. The pointer keeps the struct and its strings alive."""
    items = string_array(schema)
    declared = _header.Declaration(version_min=version_min, version_max=version_max, schema=items, schema_count=len(schema), level_max=level_max)
    declared.has_tables = has_tables
    return pointer(declared)


def function_pointers(struct: type[SizedStruct], callbacks: dict[str, Callable[..., Any]]) -> dict[str, Any]:
    """Converts callbacks for the fields with their names. A struct keeps its function pointers alive."""
    return {name: struct.type_of(name)(call) for name, call in callbacks.items()}


def new_vtable(callbacks: dict[str, Callable[..., Any]], declaration: Any) -> _header.StateMachine:
    """Returns an oar_state_machine."""
    return _header.StateMachine(flags=_header.MACHINE_BATCHES, declaration=declaration, **function_pointers(_header.StateMachine, callbacks))

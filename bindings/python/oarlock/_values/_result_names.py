"""Keeps a renamed field of a result from arriving as its default (design/upgrades.md#renamed-results)."""

from __future__ import annotations

from typing import Any

from ._records import EXTRA
from ._types import DROP_MARK, Type


class RenamedField(Exception):
    """An answer lacks a field, and also has an unknown one."""


def rename_cure(t: Type, old: str, new: str) -> str:
    """Explains how a program declares what became of the field ``old``."""
    if t.kind == "TypedDict":
        return f"keep the key {old} in {t.cls.__name__}, as NotRequired if it is no longer used"
    name = f"{t.cls.__name__}.{old}"
    return f'pass renamed={{"{name}": "{new}"}} to @oarlock.replicated if the field was renamed, or dropped=["{name}"] if it was removed'


def unknown_keys(t: Type, plain: dict[Any, Any]) -> list[str]:
    """Returns the keys of an object that are neither fields, nor dropped fields, nor drop marks."""
    return [key for key in map(str, plain.keys() - t.dropped - set(t.keys.values())) if not key.startswith(DROP_MARK)]


def require_no_rename(t: Type, plain: dict[Any, Any]) -> None:
    """Raises RenamedField for an object of an answer. A field that either side declares as dropped does not count."""
    unknown = [key for key in unknown_keys(t, plain) if not is_bookkeeping(key)]
    if not unknown:
        return
    extra = plain.get(t.keys[EXTRA]) if EXTRA in t.keys else None  # An older model has a new field among its extra ones.
    for field in t.fields:
        is_accounted_for = field.key in plain or DROP_MARK + field.key in plain or field.name in (extra or ())
        if not is_accounted_for and not field.omissible and not is_bookkeeping(field.key):
            raise RenamedField(
                f"{t.where} lacks the field {field.name}, and has the unknown field {min(unknown)!r:.100}; "
                f"in the newer of the two programs, {rename_cure(t, 'old_name', 'new_name')}"
            )


def is_bookkeeping(key: str) -> bool:
    """Reports whether a key holds the extra fields or the set fields of a pydantic model."""
    return key.endswith("__")

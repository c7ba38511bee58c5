"""Finds the type that a position had before it became a union or a Decimal (design/python.md#corrected-types)."""

from __future__ import annotations

import dataclasses

from ._records import EXTRA
from ._schema import ProgramMismatch, Schema
from ._types import LOOSE, Type, Variant


def is_wider(t: Type, kind: str | None) -> bool:
    """Reports whether a type may be the result of widening the ``kind`` that a schema has for its position."""
    return (kind, t.kind) == ("int", "Decimal") or (t.kind == "union" and kind not in (None, LOOSE, "union"))


def narrowed(root: Type, schema: Schema, path: str) -> Type:
    """Returns a type as it was under a schema, which has it at ``path``. Raises ProgramMismatch if that is not certain."""

    def visit(t: Type, is_fixed: bool) -> Type:
        position = path + t.path.removeprefix(root.path)
        if is_wider(t, schema.kind(position)):
            if is_fixed or "[key]" in t.path:
                raise _refusal(t, "no type can widen inside a pydantic model or a key")
            t = dataclasses.replace(_former(t, schema, position), optional=t.optional and schema.is_optional(position))
        is_fixed |= t.is_validated
        return t.with_inner(lambda inner: visit(inner, is_fixed))

    return visit(root, is_fixed=False).linked()


def _former(t: Type, schema: Schema, position: str) -> Type:
    if schema.kind(position) == "int" and {"int", "float", "Decimal"} & {t.kind, *(member.kind for member in t.inner)}:
        return Type("int", t.path, t.where, int)
    member = _former_member(t, schema, position).type
    if member.cls in (list, tuple) or member.paired or (member.form is not None and member.form.plain in t.by_class):
        raise _refusal(t, "a call with the old type could be taken for another member of the union")
    for inner in member.walk():
        # A union changes the paths inside it. The activation finds extra fields by path, and a recursion names its target so.
        if EXTRA in inner.keys:
            raise _refusal(t, "it holds a model with extra fields")
        if inner.target is not None and not inner.target.path.startswith(member.path):
            raise _refusal(t, "it is part of a recursion")
    return member.map(lambda inner: dataclasses.replace(inner, path=t.path + inner.path.removeprefix(member.path)))


def _former_member(t: Type, schema: Schema, position: str) -> Variant:
    """A schema names no class. Its fields are no proof, because the right class may have lost one by mistake.

    The order of the members is no proof either, because ``typing`` caches equal unions in any order.
    """
    candidates = [v for v in t.variants if v.type.kind == schema.kind(position) and t.widened_from in (None, v.type.cls)]
    fitting = [v for v in candidates if schema.fits_into(v.type, position)]
    if not fitting:
        raise _refusal(t, f"no member of the union can take the place of the group's {schema.kind(position)}, with all that it holds")
    # The right class may also have been dropped. A caller has no schema, so it must be told what a string stands for.
    if t.widened_from is None and (len(candidates) > 1 or t.dropped or fitting[0].type.form is not None):
        choices = " or ".join(f'widened={{"{t.annotated}": {v.type.cls.__name__}}}' for v in candidates)
        raise ProgramMismatch(f"{t.where} has become a union: name the class that it had before, by passing {choices} to @oarlock.replicated")
    return fitting[0]


def _refusal(t: Type, reason: str) -> ProgramMismatch:
    advice = "keep the old type, or add a field with a new name and fill it in a migration"
    return ProgramMismatch(f"the type of {t.where} has changed: {reason}; {advice}")

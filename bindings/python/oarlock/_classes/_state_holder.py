"""Writes and reads a replica's state under the active rules, and reports what a snapshot would lose."""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import logging
from collections.abc import Callable, Container, Iterator
from typing import Any, Optional, TypeVar

from .._running import Group, following
from .._tables._table_set import TableSet
from .._values import _state
from .._values._dropped_data import DroppedData
from .._values._empty_fields import PostponedWarnings
from .._values._factories import Factories
from .._values._generated_reader import GeneratedReader
from .._values._generated_writer import GeneratedWriter
from .._values._hints import FIELD_DISCARDS
from .._values._objects import attributes_of, patterns_of, settings_of
from .._values._schema import NEW_GROUP_ITEM, STRICT_ITEM, Schema
from .._values._state_reader import Reader
from .._values._types import SCALARS, Type
from ._inactive import InactiveWrites, inactive_values
from ._next_schema import NextSchema
from ._outer_fields import OuterFields
from ._refusals import Finding
from ._reload import Reload
from ._replicated import Model
from ._snapshots import decode_snapshot, encode_snapshot, require_legacy_types
from ._strict import InitialLosses, reset_attributes

log = logging.getLogger("oarlock")

T = TypeVar("T")

WARNINGS_MAX = 100  # A warning can quote a value, so there may be any number of different ones.


class StateHolder:
    """The base of Replica, which keeps these attributes up to date."""

    model: Model
    state: Any
    active: dict[str, int]
    has: dict[int, dict[str, int]]
    _created: Any
    _readable: Any
    _tables: TableSet
    _next: NextSchema
    _group: Group
    _schema: Optional[Schema]
    _root: Type
    _fields: Type
    _factories: Factories
    _initial: dict[str, bytes]
    _initial_values: dict[str, dict[str, Any]]
    _settings: dict[str, Any]
    _untouched: bool
    _version: int
    _initial_losses: InitialLosses
    _renamed_result: str
    _without_default: list[tuple[type, str, Finding]]

    def __init__(self) -> None:
        self._problems: dict[str, list[str]] = {}  # The keys are the steps that find them.
        self._warned: set[str] = set()
        self._inactive_writes = InactiveWrites()
        self._empty_fields = PostponedWarnings()
        self._outer_fields: Optional[tuple[Type, OuterFields]] = None  # It belongs to that value of ``_fields``.

    def _as_command(self, function: Callable[[Any, Any], T]) -> Callable[[Any, Any], T]:
        """Returns a function of a state and a call that may change the state. It follows the active rules."""
        command, fields = self._tables.as_command(function), self._fields
        if not fields.inactive or self._group.rules.keeps_early_writes:
            return command
        if self._outer_fields is None or self._outer_fields[0] is not fields:
            self._outer_fields = fields, OuterFields(self._root, fields.inactive, self._inactive_writes)
        return self._outer_fields[1].resetting(command)

    @property
    def _generates(self) -> bool:
        """Whether generated code handles the state."""
        return not self._group.rules.has_simple_snapshots

    @property
    def _began_strict(self) -> bool:
        """Whether the group began empty at level 3 or later, which makes every class strict."""
        return self._schema is not None and NEW_GROUP_ITEM in self._schema.items

    @property
    def _is_strict(self) -> bool:
        return self.model.options.strict or self._began_strict

    def _writer(self, fields: Type, copying: bool = False, general: bool = False) -> _state.Writer:
        rules, initial = self._group.rules, self._initial
        if not rules.has_simple_snapshots and self._schema is not None and STRICT_ITEM in self._schema.items:
            initial = dict.fromkeys(initial, b"")  # No attribute counts as unchanged.
        kind = GeneratedWriter if self._generates and not general else _state.Writer
        return kind(fields, initial, rules, self._factories, copying)

    def _scanner(self, fields: Type) -> _state.Writer:
        """Returns a Writer that only finds whether this program could store the state with other types."""
        writer = GeneratedWriter(fields, self._initial, self._group.rules, self.model.initial.factories)
        writer.scans = True
        return writer

    def _can_store(self, fields: Type) -> bool:
        try:
            self._scanner(fields).write(self.state)
        except _state.Unstorable:
            return False
        return True

    def _attributes_may_share(self) -> bool:
        """Reports whether a Writer must see every value, to tell whether an unchanged attribute shares one with a field."""
        own = attributes_of(self.state)
        names = own.keys() - self._fields.keys.keys() - self._fields.local - self._fields.inactive
        return any(self._initial.get(name) and type(own[name]) not in SCALARS for name in names)

    def _copy_fields(self, fields: Type, lists_objects: bool = False) -> tuple[_state.Writer, _state.Written, Optional[Type]]:
        """Returns what a snapshot with these fields would hold, even if it could not be stored, and the ``active`` type for
        its Reader. With ``lists_objects``, the Writer lists all partly active objects if an inner one was written."""
        if self._generates:
            with contextlib.suppress(_state.Unstorable):
                writer = self._writer(fields, copying=True)
                written = writer.write(self.state)
                if not lists_objects or all(t is fields for t, _ in writer.partly_active):
                    return writer, decode_snapshot(encode_snapshot(written, 0, {}), fields).written, fields
        writer = self._writer(fields, copying=True, general=True)
        return writer, writer.write(self.state), None

    def _write_state(self, scans: bool = False, omitted: Container[int] = ()) -> tuple[Optional[_state.Written], _state.Writer]:
        """Returns the state as plain values, and the Writer that has converted it. In a group that is not finalized,
        the state is None if it cannot be written exactly. The arguments are those of a GeneratedWriter."""
        converter = self._writer(self._fields)
        if isinstance(converter, GeneratedWriter):
            converter.scans, converter.omitted = scans, omitted
        try:
            return self._write_exact_state(converter), converter
        except _state.Unstorable as error:
            if self._root.holds_loose_values:
                self.model.loose_warnings.show(f"snapshots and backups fail: {error}")
            self._problems["state"] = [str(error)]
            if self._schema is not None:
                raise
            # Only warn. Earlier releases may take this snapshot and lose the value, and their programs must keep
            # working.
            self._warn_once(f"a restart from a snapshot cannot bring back the exact state: {error}")
            return None, converter

    def _write_exact_state(self, converter: _state.Writer) -> _state.Written:
        changed = self.model.changed_class_attribute()
        if changed is not None:
            raise _state.Unstorable(
                f"{changed} has changed, but it has no annotation and so belongs to the class: annotate it as a field. "
                f"{FIELD_DISCARDS}. "
                "Only if a restart may discard its contents, annotate it as a ClassVar"
            )
        written = converter.write(self.state)
        self.model.loose_warnings.check(converter.loose_classes)
        self._find_inactive_writes(converter)
        unchanged = {name for name, value in settings_of(self.state).items() if value == self._settings.get(name)}
        if self._is_strict:
            unchanged &= patterns_of(self.state)
        lost = reset_attributes({where: name for where, name in converter.recreated.items() if name not in unchanged})
        if self._is_strict and (refusal := self.model.refusals.explain(lost)):
            raise _state.Unstorable(refusal)
        # A new group captures its empty state at level 0, which can store less. A reset loses nothing of that state.
        self._report("state", [] if self._group.rules.has_legacy_snapshots and self._untouched else [found.text for found in lost])
        return written

    def _find_inactive_writes(self, converter: _state.Writer) -> None:
        objects = ((t, instance, self._initial_values.get(t.path, {})) for t, instance in converter.partly_active)
        self._inactive_writes.find(self._root, objects, self._initial)

    def _require_storable(self, omitted: Container[int] = ()) -> _state.Writer:
        written, converter = self._write_state(scans=True, omitted=omitted)
        if self._schema is None and (written is None or (converter.tagged and (self.active or self.has))):
            require_legacy_types(self.model, self.state, written)
        return converter

    def _reader(self, root: Type, initial: Any, active: Optional[Type], legacy: bool = False) -> Reader:
        """``active`` is what ``decode_snapshot`` was given."""
        root = self._tables.with_tables(root)
        if active is None or legacy:
            return Reader(root, initial, self._group.rules, self._factories, legacy)
        return GeneratedReader(root, initial, self._group.rules, self._factories, active)

    def _set_state(
        self, root: Type, written: _state.Written, active: Optional[Type], legacy: bool = False, dropped: Optional[DroppedData] = None
    ) -> dict[str, set[str]]:
        """Replaces the state. Returns the names that were stored for each subclass."""
        initial = self.model.initial.create(self._group.rules)
        fingerprints, reader = _state.fingerprints(self.model.state, initial), self._reader(root, initial, active, legacy)
        reader.dropped = dropped
        state = self._read_state(reader, written)
        self._next.check_attributes(reader.attribute_counts)
        if dropped is not None:
            self._check_edits(state, may_refuse=self._untouched)
        self._take_state(state, fingerprints)
        self._report("restore", sorted({*self._problems.get("restore", []), *reader.undeclared_renames()}))
        self._next.check_annotations(self.state)
        return reader.subclass_names

    def _check_edits(self, state: Any, may_refuse: bool) -> None:
        """Looks at a restored or migrated state. Only a replica that is starting may refuse it, because later all replicas
        would stop at once."""
        model, findings = self.model, [Finding(*pair) for pair in self._next.endangered.items()]
        # Lower levels convert containers, and so may a migration that is due.
        keeps_containers = not self._group.rules.converts_initial_state and self._version == model.versions[1]
        for route, finding in model.containers.missing_in(state) if keeps_containers else ():
            may_be_converted = model.versions[1] > 1 or (model.initial.depend_on_level and not self._began_strict)
            if may_refuse and not may_be_converted and not any(model.assignments(state).may_set(*step) for step in route):
                findings.append(finding)
            elif model.refusals.explain([finding]):
                model.loose_warnings.show(finding.text)
        if may_refuse and (text := model.refusals.explain(findings)):
            raise _state.Unreadable(text)

    def _schema_blocker(self) -> str:
        """Explains why this program's schema must not become active yet."""
        findings = [Finding(*pair) for pair in self._next.endangered.items()]
        for cls, name, finding in self._without_default:
            if not self.model.assignments(self.state, self._version).may_set(cls, name):
                findings.append(finding)
        added = {t.option_name(name) for t in self._fields.walk() for name in t.inactive} - self._settings.keys()
        findings += [found for found in self._initial_losses.attributes if found.name in added]
        return self._next.blocker or self.model.refusals.explain(findings) or self._renamed_result

    def _read_state(self, reader: Reader, written: _state.Written) -> Any:
        with following(self._group):
            state = self._empty_fields.restore(lambda: reader.read(written))
        if self._group.rules.shares_constants or not reader.has_used_defaults():
            return state
        return self.model.initial.without_constants(state, self._group.rules, self._tables.with_tables(self.model.state))

    def _take_state(self, state: Any, fingerprints: dict[str, bytes]) -> None:
        self._tables.bind(state)
        self.state = self._created = state
        self._settings = settings_of(state)
        self._initial, self._untouched, self._readable = fingerprints, False, None

    def _try_next_types(self, is_storable: bool) -> None:
        if not self._group.rules.refuses_corrected_fields:
            self._next.try_types(self.state, self._scanner, is_storable, migrates=self._version < self.model.versions[1])

    def _require_restorable(self, data: bytes, written: _state.Written, converter: _state.Writer) -> None:
        try:
            if converter.may_be_unreadable:
                active = self._fields if self._generates else None
                self._reader(self._fields, self.state, active).check(written if active is None else decode_snapshot(data, active).written)
        except _state.Unstorable as error:
            self._report("snapshot", [str(error)])
            raise
        self._report("snapshot", [])

    def _reset_inactive(self, fields: Type, root: Type) -> None:
        """Gives initial values to what is inactive in ``fields``, and notes the data that this discards."""
        # Use a copy, because changing the objects in place would also change constants that a command has stored.
        unchanged = self._initial
        old, written, active = self._copy_fields(fields, lists_objects=True)
        self._set_state(root, written, active)
        new = [self.state]
        if any(t is not fields for t, _ in old.partly_active):
            writer = self._writer(fields, copying=True, general=True)
            writer.write(self.state)
            new = [instance for _, instance in writer.partly_active]
        # Compare with the new objects, because only a constructor knows the initial value of an attribute.
        pairs = zip(old.partly_active, new)
        objects = ((t, before, inactive_values(t, after)) for (t, before), after in pairs if type(before) is type(after))
        self._inactive_writes.written.clear()
        self._inactive_writes.find(self._root, objects, unchanged)
        self._inactive_writes.discard()

    def _reload(self, switch_rules: Callable[[], None]) -> None:
        """Writes the fields as a snapshot would, switches the rules, and reads the fields back. If that fails, the state stays
        as it is: the cause is usually the same on all replicas, so an exception would stop the group for good."""
        self._tables.adopt(self.state)
        saved = None
        with self._logging_failed_reload():
            saved = self._write_for_reload()
        switch_rules()
        if saved is not None:
            with self._logging_failed_reload():
                self._read_for_reload(*saved)

    @contextlib.contextmanager
    def _logging_failed_reload(self) -> Iterator[None]:
        try:
            yield
        except Exception:
            text = "%s keeps its objects at level 3, because a restore of its state would fail or lose data: correct the cause below"
            log.warning(text, self.model.kind.__name__, exc_info=True)

    def _write_for_reload(self) -> tuple[bytes, set[str]]:
        """Returns a snapshot of the fields, and the names of the attributes that it cannot store."""
        own, fields = attributes_of(self.state), self._fields
        # The program may have attached a callback on just this server, which must still reload like the others.
        added = own.keys() - fields.keys.keys() - fields.local - fields.inactive - self._initial.keys()
        attached = {name for name in added if not self._writer(fields, general=True).fingerprint(own[name])}
        attached = {name for name in attached if not isinstance(getattr(fields.cls, name, None), functools.cached_property)}
        writer = self._writer(dataclasses.replace(fields, local=fields.local | attached) if attached else fields)
        written = writer.write(self.state)
        self._find_inactive_writes(writer)
        return encode_snapshot(written, 0, {}), attached | {where.rpartition(".")[2] for where in writer.recreated}

    def _read_for_reload(self, data: bytes, unstored: set[str]) -> None:
        rules, active = self._group.rules, self._fields if self._generates else None
        initial = self.model.initial.create(rules)
        fingerprints = _state.fingerprints(self.model.state, initial)

        def read() -> Any:
            return self._read_state(self._reader(self._root, initial, active), decode_snapshot(data, active).written)

        self._take_state(Reload(self._root, rules, self.state, unstored, self).run(read, initial), fingerprints)
        self._inactive_writes.discard()

    def _report(self, step: str, problems: list[str]) -> None:
        self._problems[step] = problems
        for text in problems:
            self._warn_once(text)

    def _warn_once(self, text: str, detail: str = "") -> None:
        if text not in self._warned and len(self._warned) < WARNINGS_MAX:
            self._warned.add(text)
            log.warning("%s%s", text, detail)

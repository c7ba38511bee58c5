"""Rebuilds a state from the plain values that _state.py describes.

Reading calls no function that a snapshot names. It only creates instances of classes that are already imported.
"""

from __future__ import annotations

import collections
import dataclasses
import enum
import itertools
from typing import Any, Optional

from .._levels import LevelRules
from .._msgpack import Tagged
from ._after_restore import rebuild_state
from ._attrs import CACHED_HASH, caches_of, is_cache
from ._codecs import Rules, adopt_extra, decoder, form_decoder, initial_value, new_container, split_variant, type_mismatch
from ._constructors import Unconstructed, run_constructors
from ._dropped_data import DroppedData
from ._factories import Factories
from ._forms import RESTORED_FORMS, member_named, member_names, restored_zone
from ._objects import set_attribute
from ._records import EXTRA
from ._schema import ProgramMismatch, lacks_field, lacks_member
from ._state import CLASSES, MAPPINGS, SEQUENCES, VALUES, Unreadable, Unstorable, Written, base_of, classes_in, element_types, is_tag
from ._stored_attributes import StoredAttributes, is_used
from ._subclasses import Subclasses, class_name, find_class
from ._types import ANY, LOOSE, SCALARS, Type, go_name


class Reader:
    """Builds one state. ``initial`` is a new state, which supplies what the snapshot lacks. A ``legacy`` snapshot is
    one that oarlock 0.2.0 could have written."""

    _shortcuts: frozenset[type] = frozenset()  # The classes of the plain values that ``_shortcut`` gets.

    def __init__(self, root: Type, initial: Any, rules: LevelRules, factories: Factories, legacy: bool = False) -> None:
        self._root, self._initial, self._rules, self._factories, self._legacy = root, initial, rules, factories, legacy
        self._subclasses = Subclasses(classes_in(root))
        self.subclass_names: dict[str, set[str]] = collections.defaultdict(set)  # The stored fields and attributes.
        self._where = root.where  # The field that is being read.
        self._attributes = StoredAttributes(root, initial, self._subclasses)
        self.attribute_counts: collections.Counter[tuple[str, str]] = collections.Counter()  # The keys are paths and names.
        self._paths = {t.path: t for t in root.walk() if t.declares_class}
        self._names = {cls.__name__: t for cls, t in classes_in(root).items() if not t.parameters}
        self._shared: dict[int, Any] = {}
        self._built: dict[int, Any] = {}
        self._unconstructed: list[Unconstructed] = []
        self.dropped: Optional[DroppedData] = None  # If it is set, it gets the values that ``read`` leaves out.

    def check(self, written: Written) -> None:
        """Raises Unstorable, which names the field, if ``read`` would fail. It runs no constructor, and changes nothing."""
        self._shared = written.shared
        try:
            self._value(self._root, written.state, self._initial)
        except Exception as error:
            raise Unstorable(f"{self._where} holds a value that cannot be restored from a snapshot ({error!r:.200}): replace the value") from error

    def has_used_defaults(self) -> bool:
        """Reports whether ``read`` has left a field to a constructor."""
        return any(missing for *_, missing in self._unconstructed)

    def undeclared_renames(self) -> list[str]:
        """Explains each attribute that ``read`` has restored and that the program seems to have renamed."""
        return self._attributes.undeclared_renames()

    def read(self, written: Written) -> Any:
        """Raises Unreadable, which names the field, if the values do not fit the program."""
        self._shared = written.shared
        state = self._value(self._root, written.state, self._initial)
        if type(state) is not self._root.cls:
            raise Unreadable(f"the snapshot does not hold a {self._root.where}")
        run_constructors(self._unconstructed, self._root.ordinary_classes, self._initial)
        rebuild_state(self._root, state)
        return state

    def _shortcut(self, t: Type, plain: Any, initial: Any, number: Optional[int]) -> Any:
        """A subclass may return the result of ``_value``."""
        return NotImplemented

    def _value(self, t: Type, plain: Any, initial: Any = None, number: Optional[int] = None) -> Any:
        cls = type(plain)
        if cls in self._shortcuts and (value := self._shortcut(t, plain, initial, number)) is not NotImplemented:
            return value
        if t.indirect and plain is not None:
            t = t.target or t
            if t.kind == "union" and cls is not Tagged:
                return self._variant(t, plain, initial)
            if t.kind in ("TypedDict", LOOSE):
                return decoder(t, Rules.CALL)(plain) if self._legacy else self._value(ANY, plain, None, number)
        if cls is Tagged:
            return self._tagged(t, plain[0], plain[1:], initial, number)
        if cls in SCALARS:
            # A newer program that makes a type Optional writes None without a tag, even before its activation.
            if cls is t.cls or t.kind == "any" or (plain is None and (t.optional or not (self._rules.refuses_corrected_fields or self._legacy))):
                return plain
            if cls is int and t.cls is float:
                return float(plain)
            if t.form is not None and cls is t.form.plain:
                for name in member_names(t.kind, plain) if t.members else ():
                    if name not in t.members:
                        raise Unreadable(lacks_member("the snapshot", t, name))
                return self._keep(form_decoder(t.where, RESTORED_FORMS.get(t.cls, t.form))(plain), number)
        elif self._legacy and t.container is not None:
            return new_container(t, self._value(dataclasses.replace(t, container=None), plain), initial)
        elif self._legacy and cls is list and t.paired:
            return decoder(t, Rules.CALL)(plain)
        elif cls is list and (t.cls is list or t.kind == "any"):
            return self._sequence(t, list, list, plain, number)
        elif cls is list and t.cls is tuple and (not t.fixed or len(plain) == len(t.children)):
            return self._sequence(t, tuple, tuple, plain, number)
        elif cls is dict and t.kind == "object":
            return self._object(t, plain, {}, initial, number)
        elif cls is dict and t.record is not None:
            return self._record(t, plain, initial, number)
        elif cls is dict and t.key_type is not None:
            mapping = self._keep({}, number)
            mapping.update([(self._value(t.key_type, key), self._value(t.children[0], item)) for key, item in plain.items()])
            return mapping
        elif cls is dict and (t.kind == "any" or (t.cls is dict and set(map(type, plain)) <= {t.key})):
            inner, mapping = t.children[0] if t.children else ANY, self._keep({}, number)
            if inner.cls in SCALARS and set(map(type, plain.values())) <= {inner.cls}:
                mapping.update(plain)
            else:
                mapping.update([(key, self._value(inner, item)) for key, item in plain.items()])
            return mapping
        raise Unreadable(
            f"the type of {t.where} has changed: the snapshot has {type_mismatch(plain, t.kind)}; keep the old type, "
            "or add a field with a new name and fill it in a migration"
        )

    def _variant(self, t: Type, plain: Any, initial: Any) -> Any:
        name, item = split_variant(plain)
        if name not in t.by_name:
            raise Unreadable(lacks_member("the snapshot", t, name))
        return self._value(t.by_name[name], item, initial)

    def _record(self, t: Type, stored: dict[Any, Any], initial: Any, number: Optional[int]) -> Any:
        assert t.record is not None
        if unknown := stored.keys() - t.dropped - set(t.keys.values()):
            raise Unreadable(lacks_field("the snapshot", t, min(map(str, unknown))))
        if t.dropped and self.dropped is not None:
            self.dropped.add_fields(t, stored)
        blank, where = t.record.blank(), self._where
        if blank is not None:
            self._keep(blank, number)
        chosen = t.record.chosen(initial, t.keys) if type(initial) is t.cls else {}
        given, defaults = {}, {}
        for field in t.fields:
            self._where = field.type.where
            if field.key in stored:
                if not is_tag(stored[field.key], "unset"):
                    given[field.name] = self._value(field.type, stored[field.key], chosen.get(field.name))
            elif not field.omissible:
                defaults[field.name] = chosen[field.name] if field.name in chosen else initial_value(field)
        if EXTRA in t.keys and given.get(EXTRA):
            self._adopt_extras(t, given)
        self._where = where
        return self._keep(t.record.build(blank, given, defaults, t.keys), number)

    def _adopt_extras(self, t: Type, given: dict[str, Any]) -> None:
        for field in t.fields:
            try:
                if field.name not in given:
                    adopt_extra(t, field, given)
            except (TypeError, ValueError, OverflowError) as error:
                name = f"{t.cls.__name__}.{field.name}"
                raise ProgramMismatch(
                    f"a stored extra field does not fit the new field {name} ({error}); give the field another name, "
                    f'and pass renamed={{"{name}": "that_name"}} to replicated'
                ) from None

    def _keep(self, value: Any, number: Optional[int]) -> Any:
        """Records a shared value. For a container this must happen before its items are read, which may refer to it."""
        if number is not None:
            self._built[number] = value
        return value

    def _tagged(self, t: Type, tag: str, items: list[Any], initial: Any, number: Optional[int]) -> Any:
        if tag == "is":
            return self._keep(items[0], number)
        if tag == "shared":
            if items[0] in self._built:
                return self._built[items[0]]
            return self._value(ANY, self._shared[items[0]], initial, items[0])
        if tag == "object" and t.kind == "object":
            return self._object(t, items[0], items[1], initial, number)
        if tag == "at":
            declared = next((self._paths[path] for path in items[0] if path in self._paths), self._names.get(items[1]))
            if declared is None:
                raise Unreadable(f"the snapshot has an instance of {items[1]}: keep a field that declares this class")
            return self._value(declared, items[2], initial, number)
        if tag in ("enum", "instance"):
            return self._instance(t, tag, items, number)
        cls = CLASSES.get(tag)
        if cls in VALUES:
            value = VALUES[cls][1](items[0])
            return self._keep(value.replace(tzinfo=restored_zone(value.utcoffset(), *items[1:])) if items[1:] else value, number)
        if cls in SEQUENCES or cls in MAPPINGS:
            return self._container(t, cls, cls, items, number)
        raise Unreadable(f"the snapshot has a value for {t.where} that this program cannot read ({tag!r:.20})")

    def _container(self, t: Type, cls: Any, base: Any, items: list[Any], number: Optional[int]) -> Any:
        if base in SEQUENCES:
            return self._sequence(t, cls, base, items, number)
        mapping = self._keep(base.__new__(cls), number)
        if base is collections.defaultdict:
            mapping.default_factory, items = items[0] and CLASSES[items[0]], items[1:]
            if len(items) % 2:
                mapping.default_factory = self._factories.find(items[-1])
                if mapping.default_factory is None:
                    raise Unreadable(f"the snapshot has a defaultdict with the factory of {items[-1][0]}: keep a defaultdict as the initial value there")
        inner = t.children[0] if t.cls is dict else ANY
        for key, item in zip(items[0::2], items[1::2]):
            base.__setitem__(mapping, self._value(ANY, key), self._value(inner, item))
        return mapping

    def _sequence(self, t: Type, cls: Any, base: Any, items: list[Any], number: Optional[int]) -> Any:
        options: tuple[Any, ...] = ()
        if base is collections.deque:
            options, items = (items[0],), items[1:]
        sequence = None if base in (tuple, frozenset) else self._keep(base.__new__(cls), number)
        values = [
            item if type(item) is inner.cls and inner.cls in SCALARS else self._value(inner, item)
            for inner, item in zip(element_types(t, False, len(items)), items)
        ]
        if sequence is None:
            return self._keep(base.__new__(cls, values), number)
        base.__init__(sequence, values, *options)
        return sequence

    def _instance(self, t: Type, tag: str, items: list[Any], number: Optional[int]) -> Any:
        cls = find_class(items[0])
        if cls is None:
            raise Unreadable(f"the snapshot has a value of class {items[0]}: import that class before the server starts")
        if tag == "enum" and issubclass(cls, enum.Enum):
            member = member_named(cls, items[2]) if items[2:] else None
            return self._keep(cls(self._value(ANY, items[1])) if member is None else member, number)
        base, contents = base_of(cls), items[1]
        if base in SCALARS:
            instance = self._keep(base.__new__(cls, base.__getnewargs__(contents)[0]), number)
        elif base is not None:
            if type(contents) is dict:
                contents = list(itertools.chain.from_iterable(contents.items()))
            instance = self._container(t, cls, base, contents[1:] if type(contents) is Tagged else contents, number)
        elif self._subclasses.describes(cls):
            if not self._rules.has_simple_snapshots or self._subclasses[cls].layout:
                return self._undeclared(self._subclasses[cls], dict(items[2]), number)
            instance = self._keep(object.__new__(cls), number)
        else:
            raise Unreadable(f"the snapshot has a value of class {items[0]}, which is not a dataclass, a container or a subclass of a declared class")
        for name, item in items[2].items():
            set_attribute(instance, name, self._value(ANY, item))
        return instance

    def _undeclared(self, t: Type, values: dict[str, Any], number: Optional[int]) -> Any:
        self.subclass_names[class_name(t.cls)].update(values)
        fields = {f.stored: values.pop(f.stored, Tagged(["unset"])) for f in t.fields if f.stored in values or not (f.init or f.default)}
        attributes = {name: item for name, item in values.items() if not is_tag(item, "unset")}
        return self._object(t, fields, attributes, None, number)

    def _object(self, t: Type, stored: dict[Any, Any], attributes: dict[str, Any], initial: Any, number: Optional[int]) -> Any:
        blank = (t.cls if t.path else object).__new__(t.cls) if t.layout is None else t.layout.blank()
        instance, where = self._keep(blank, number), self._where
        if t.dropped and self.dropped is not None:
            self.dropped.add_fields(t, stored)
            self.dropped.add_attributes(t, attributes)
        attributes = attributes and self._present_attributes(t, stored, attributes)
        if type(initial) is not t.cls or (self._legacy and initial is not self._initial):
            initial = None
        values, missing, unknown = {}, [], stored.keys() - t.dropped
        for field in t.fields:
            key = field.key if self._legacy else field.stored
            unknown.discard(key)
            if key not in stored:
                if field.name not in attributes:
                    missing.append(field)
            elif type(item := stored[key]) is field.type.cls and type(item) in SCALARS:
                values[field.name] = item
            elif not is_tag(item, "unset"):
                self._where = field.type.where
                values[field.name] = self._value(field.type, item, getattr(initial, field.name, None))
        for key in sorted(unknown, key=str):
            # Restore an unknown field into the attribute of that name, which a newer program may have turned into a
            # field.
            name = next((name for name in sorted(t.attributes) if go_name(t.first_name(name)) == key), None)
            if name is None:
                raise Unreadable(lacks_field("the snapshot", t, str(key)))
            values[name] = self._value(ANY, stored[key])
        for name, item in attributes.items():
            self._attributes.names.add(name)
            if not is_tag(item, "initial"):
                self._where = f"{t.where}.{name}"
                values[name] = self._value(ANY, item)
                self.attribute_counts[t.path, name] += 1
                if not is_used(self._root, t, name) and not hasattr(initial, name):
                    self._attributes.unused.append((t, instance, name, {*values, *attributes}))
            elif hasattr(initial, name):
                values[name] = getattr(initial, name)
        if t.constructed:
            self._unconstructed.append((t, instance, values, missing))
        else:
            values.update((f.name, initial_value(f) if initial is None else getattr(initial, f.name)) for f in missing)
        if t.layout is not None and CACHED_HASH in values:  # Another process has computed it.
            values[CACHED_HASH] = None
        for name, item in values.items():
            set_attribute(instance, name, item)
        self._where = where
        return instance

    @staticmethod
    def _present_attributes(t: Type, stored: dict[Any, Any], attributes: dict[str, Any]) -> dict[str, Any]:
        """Applies ``renamed``, ``dropped`` and ``local``. No attribute takes the place of a stored field."""
        taken = {field.name for field in t.fields if field.stored in stored} if t.renamed else ()
        names = {first: first if t.present_name(first) in taken else t.present_name(first) for first in attributes}
        names = {first: name for first, name in names.items() if name not in caches_of(t.cls) or not is_cache(t.cls, name)}
        return {name: attributes[first] for first, name in names.items() if name not in t.local and first not in t.discarded}

"""What each level of rules does differently from today's (design/upgrades.md#levels).

A released level never changes, because old logs replay under it. To change a result, a hash or a snapshot, add a rule
here that is true only below the new level, and keep the old code behind it.
"""

from __future__ import annotations

LEVEL_MAX = 4  # The highest level that this package implements.
LEVEL_LAST_CHANGE = 3  # The last level that has changed how a class treats its state (design/upgrades.md#wrapped-layers).
LEVEL_RELOAD = 3  # A state is reloaded when it rises to this level. A wrapped class goes there straight from level 1.
LEVEL_RESULT_NAMES = 4  # From this level, the results of commands have drop marks. Only a server announces it.
LEVEL_TABLE_ADVICE = 4  # From this level, some errors of tables name their cure in commands too. Only a server announces it.
LEVEL_UNKNOWN = 3  # It applies where nothing shows the level in a server. Logs depend on it, so it never follows LEVEL_MAX.


class LevelRules:
    """The rules of one level. At the highest level, all of them are false."""

    def __init__(self, level: int) -> None:
        self.level = level

        # A snapshot has only the values of declared types, unless it adds the exact state under a second key.
        self.has_legacy_snapshots = level < 1

        # The initial state is encoded and decoded once, and every restore replaces it.
        self.converts_initial_state = level < 2
        # A field that a restore fills from its default may refer to a mutable constant of the program.
        self.shares_constants = level < 2
        # The options ``dropped`` and ``renamed`` concern only fields, and no respelled attribute is recognized.
        self.ignores_edited_attributes = level < 2
        # A field keeps its type, because the initial state depends on that. Nothing tries the types of the next schema.
        self.refuses_corrected_fields = level < 2
        # An inner call such as self.add() runs the version that it names, and not the active one.
        self.calls_named_version = level < 2
        # The hash visits a shared value at each reference, and attributes have no hash.
        self.hashes_each_reference = level < 2
        # A snapshot lacks the names of zones, the factories of defaultdicts and the layout of subclasses. It copies long
        # strings and tuples, and ignores ``strict``. There is no generated code for it.
        self.has_simple_snapshots = level < 2
        # The keys that a query inserts into a defaultdict stay, unless that is a field.
        self.keeps_keys_of_queries = level < 2
        # A collection takes the order of a set, tells tuples from lists, returns its own dict as the copy, and loses an
        # item that cannot be sent.
        self.has_simple_collections = level < 2

        # A range follows the order of its index: enums by name, times without a zone first, and None and NaN after every
        # start. A loop skips the rows that have moved.
        self.has_simple_ranges = level < 3
        # A command needs atomic=True to reverse a table, and a declared index to loop by a Decimal or a timedelta.
        self.restricts_loops = level < 3
        # One object that is under two keys when its command ends becomes two rows.
        self.copies_shared_rows = level < 3
        # A class with a table is atomic only with atomic=True.
        self.needs_atomic_option = level < 3
        # An atomic command stays although its result is too large for its caller.
        self.keeps_large_results = level < 3
        # An undo empties each local attribute that looks derived, even one that after_restore assigns, or that holds a field.
        self.empties_all_locals = level < 3

        # A call finds the decimal context, and the other context variables, as earlier calls have left them.
        self.keeps_context = level < 3
        # The caches of attrs count as attributes, and looking at an object computes each of its cached properties.
        self.stores_caches_of_attrs = level < 3
        # A restore turns a time zone that pydantic has parsed into a datetime.timezone, which prints differently.
        self.converts_parsed_zones = level < 3
        # Snapshots and hashes have the value of an enum that no annotation names, although auto() may renumber it.
        self.stores_enum_values = level < 3
        # A command sees what earlier ones wrote to an inactive field or attribute of the outermost object.
        self.keeps_early_writes = level < 3


NEWEST = LevelRules(LEVEL_LAST_CHANGE)
# Levels with equal rules share one object, so a rise between them neither reloads a class nor changes its snapshots.
RULES = tuple(LevelRules(level) if level < LEVEL_LAST_CHANGE else NEWEST for level in range(LEVEL_MAX + 1))


def wrapped_rules(group_level: int) -> LevelRules:
    """Returns the rules inside an application's own state machine, which learned no level before level 3."""
    return RULES[group_level if group_level >= LEVEL_RELOAD else 1]

"""Generates the reference of the Python package. Griffe reads its signatures and docstrings, without importing it."""

import textwrap
from collections.abc import Iterator
from typing import Union

import griffe
from markup import code, prose

LINE_MAX = 110
DECORATORS = {"classmethod", "staticmethod", "contextmanager", "contextlib.contextmanager", "command", "query"}  # The others are internal.
Names = dict[str, str]  # It maps the path of a definition to its first public name.

# The sections of the module oarlock, with their names in order. Exceptions that are not listed go to "Handle errors".
TASKS = {
    "Write a replicated class": "replicated command query part Table from_caller cluster_time log_index after_restore",
    "Change a class": "migration active_version",
    "Run a server": "serve NodeOptions add_flags parse_members TLS node_of Node Leadership Replica Server Config format format_joining",
    "Call a cluster": "connect using Client Consistency Level ReadFrom CallFuture Session",
    "Follow changes": "NotYet changed Feed FeedItem FeedKind decode_call Call",
    "Write a raw state machine": "StateMachine Entry Durable DurableSyncer Versioned Typed Admitter",
    "Use shards": "Kind Shards shard_of ShardInfo ShardSetInfo",
    "Change members": "Member Membership Change ChangeKind MembershipPlan PlanMember OrderFuture",
    "Back up and restore": "BackupInfo backup_machine restore",
    "Upgrade and verify": "UpgradeAction UpgradeStatus UpgradeBlocker CheckResult ReplicaCheck Difference",
    "Watch a server": "Role Profile GroupInfo Events Event EventKind",
    "Inspect the library": "version __version__ runtime_configure debug_counts Counts",
    "Handle errors": "Error Status",
}


def definition(member: Union[griffe.Object, griffe.Alias]) -> griffe.Object:
    return member.final_target if isinstance(member, griffe.Alias) else member


def parameters(function: griffe.Function) -> list[str]:
    kinds = griffe.ParameterKind
    shown = [parameter for parameter in function.parameters if parameter.name != "self"]
    if "classmethod" in function.labels:
        del shown[0]
    texts: list[str] = []
    for parameter in shown:
        stars = "*" if parameter.kind is kinds.var_positional else "**" if parameter.kind is kinds.var_keyword else ""
        if parameter.kind is kinds.keyword_only and not any(text.startswith("*") for text in texts):
            texts.append("*")
        default = f" = {parameter.default}" if parameter.default is not None and not stars else ""
        texts.append(f"{stars}{parameter.name}: {parameter.annotation}{default}")
    positional = sum(parameter.kind is kinds.positional_only for parameter in shown)
    if positional:
        texts.insert(positional, "/")
    return texts


def signature(function: griffe.Function, start: str = "") -> str:
    """Returns the head of a function. For a constructor, start replaces "def __init__"."""
    arguments = parameters(function)
    end = "" if start else f" -> {function.returns}"
    start = start or f"{'async ' if 'async' in function.labels else ''}def {function.name}"
    head = f"{start}({', '.join(arguments)}){end}"
    if len(head) > LINE_MAX:
        head = f"{start}(\n" + "".join(f"    {argument},\n" for argument in arguments) + f"){end}"
    decorators = [str(decorator.value).partition("(")[0] for decorator in function.decorators]
    return "".join(f"@{name}\n" for name in decorators if name in DECORATORS) + head


def declaration(item: griffe.Object, name: str) -> str:
    if isinstance(item, griffe.Function):
        return "\n".join(signature(variant) for variant in item.overloads or [item])
    if isinstance(item, griffe.Attribute):
        is_constant = item.value is not None and not item.source.startswith("self.")
        return name + (f": {item.annotation}" if item.annotation else "") + (f" = {item.value}" if is_constant else "")
    assert isinstance(item, griffe.Class)
    bases = ", ".join(str(base) for base in item.bases if not str(base).startswith("_"))
    head = f"class {name}({bases})" if bases else f"class {name}"
    constructor = item.members.get("__init__")
    return f"{head}\n{signature(constructor, name)}" if isinstance(constructor, griffe.Function) else head


def describe(item: griffe.Object, name: str) -> Iterator[str]:
    yield code("python", declaration(item, name))
    for documented in (item, item.members.get("__init__")):
        if documented is not None and documented.docstring:
            yield prose(documented.docstring.value, "python")


def members(owner: griffe.Class, path: str, names: Names) -> Iterator[str]:
    """Yields the attributes and methods of a class, except those that a public base class shows."""
    bases = [base for base in owner.mro() if base.path in names]
    if bases:
        yield "It also has the members of " + " and ".join(f"[`{base.name}`](#{names[base.path]})" for base in bases) + "."
    shown = {
        name: definition(member)
        for name, member in owner.all_members.items()
        if not name.startswith("_") or (name.endswith("__") and member.is_function and "init__" not in name)
        if name in owner.members or not any(name in base.all_members for base in bases)
    }
    special = [name for name, item in shown.items() if name.startswith("_") and not item.docstring]
    if special:
        yield "It implements " + ", ".join(f"`{name}`" for name in special) + "."
    for name, item in shown.items():
        if item.is_attribute:
            text = "  \n" + textwrap.indent(prose(item.docstring.value, "python"), "  ") if item.docstring else ""
            yield f'- <span id="{path}.{name}"></span>`{declaration(item, name)}`{text}'
    for name, item in sorted(shown.items()):
        if not item.is_attribute and name not in special:
            yield f"#### `{path.removeprefix('oarlock.')}.{name}` {{#{path}.{name}}}"
            yield from describe(item, name)


def exports(module: griffe.Object) -> list[str]:
    return sorted(map(str, module.exports or []), key=str.lower)


def is_exception(item: griffe.Object) -> bool:
    return isinstance(item, griffe.Class) and any("Exception" in map(str, kind.bases) for kind in (item, *item.mro()))


def tasks(package: griffe.Object) -> dict[str, list[str]]:
    """Returns the names of the package by task."""
    groups = {task: text.split() for task, text in TASKS.items()}
    others = [name for name in exports(package) if not any(name in group for group in groups.values())]
    unlisted = [name for name in others if not is_exception(definition(package[name]))]
    if unlisted:
        raise ValueError(f"add {', '.join(unlisted)} to TASKS in {__file__}")
    groups["Handle errors"] += others
    return groups


def links(module: griffe.Object, group: list[str]) -> str:
    return ", ".join(f"[`{name}`](#{module.path}.{name})" for name in group)


def entries(module: griffe.Object, group: list[str], names: Names) -> Iterator[str]:
    for name in group:
        item = definition(module[name])
        path = f"{module.path}.{name}"
        yield f"### `{path.removeprefix('oarlock.')}` {{#{path}}}"
        if names[item.path] != path:
            yield f"The same as [`{names[item.path]}`](#{names[item.path]})."
            continue
        yield from describe(item, name)
        if isinstance(item, griffe.Class):
            yield from members(item, path, names)


def generate() -> Iterator[str]:
    """Yields the Markdown blocks of all public modules."""
    package = definition(griffe.load("oarlock", search_paths=["bindings/python"], try_relative_path=False, allow_inspection=False))
    modules = [package, *(item for name, item in sorted(package.members.items()) if isinstance(item, griffe.Module) and name[0] != "_")]
    names: Names = {}
    for module in modules:
        for name in exports(module):
            names.setdefault(definition(module[name]).path, f"{module.path}.{name}")
    for module in modules:
        yield f"## `{module.path}` {{#{module.path}}}"
        if module.docstring:
            yield prose(module.docstring.value, "python")
        if module is package:
            groups = tasks(package)
            yield "\n".join(f"- {task}: {links(package, group)}" for task, group in groups.items())
            for task, group in groups.items():
                yield f"## {task}"
                yield from entries(package, group, names)
        else:
            yield links(module, exports(module))
            yield from entries(module, exports(module), names)

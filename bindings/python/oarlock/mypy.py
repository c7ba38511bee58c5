"""A plug-in of mypy that gives the objects from ``oarlock.aio.serve`` and ``oarlock.aio.connect`` their types. Enable
it in pyproject.toml::

    [tool.mypy]
    plugins = ["oarlock.mypy"]
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Optional, Union

from mypy import errorcodes
from mypy.nodes import Decorator, FuncBase, OverloadedFuncDef, TypeInfo, Var
from mypy.plugin import AttributeContext, FunctionContext, MethodSigContext, Plugin
from mypy.subtypes import find_member
from mypy.types import AnyType, CallableType, FunctionLike, Instance, Overloaded, Type, TypeOfAny, TypeType, get_proper_type

__all__ = ["plugin"]

_PROXY = "oarlock._proxy.Proxy"
_SHARDS = "oarlock._shards.Shards"
_OPENERS = ("oarlock._aio_proxy.connect", "oarlock._aio_proxy.serve")
_NOT_AWAITED = "oarlock.collections.Lock.hold"
_WATCH = "oarlock._watch.Watch"

_MemberContext = Union[AttributeContext, MethodSigContext]


def _is_remote(info: TypeInfo, name: str) -> bool:
    """Reports whether a method may be a command or a query. mypy's cache keeps only the fact that it has a decorator."""
    symbol = info.get(name)
    node = None if symbol is None else symbol.node
    if isinstance(node, Var):  # Such as `add = oarlock.command(function)`.
        return node.is_inferred and isinstance(get_proper_type(node.type), FunctionLike)
    function = node.func if isinstance(node, Decorator) else node
    if not isinstance(function, FuncBase) or function.is_property or function.is_static or function.is_class:
        return False
    in_collection = any(base.module_name == "oarlock.collections" and function.info in base.mro for base in info.mro)
    return in_collection or isinstance(node, (Decorator, OverloadedFuncDef))


def _is_property(node: object) -> bool:
    function = node.func if isinstance(node, Decorator) else node
    return isinstance(function, FuncBase) and function.is_property


def _may_be_part(info: TypeInfo) -> bool:
    return any("dataclass" in base.metadata for base in info.mro) and any(_is_remote(info, name) for base in info.mro for name in base.names)


def _instance_of(kind: Type) -> Optional[Instance]:
    """Returns the type of the instances of a class, if it is known."""
    kind = get_proper_type(kind)
    if isinstance(kind, FunctionLike) and kind.is_type_obj():
        made = kind.items[0].ret_type
    elif isinstance(kind, TypeType):
        made = kind.item
    else:
        return None
    instance = get_proper_type(made)
    return instance if isinstance(instance, Instance) else None


class _ProxyPlugin(Plugin):
    def get_function_hook(self, fullname: str) -> Optional[Callable[[FunctionContext], Type]]:
        return self._opened if fullname in _OPENERS else None

    def get_attribute_hook(self, fullname: str) -> Optional[Callable[[AttributeContext], Type]]:
        owner, _, name = fullname.rpartition(".")
        return partial(self._attribute, name) if owner == _PROXY and not name.startswith("__") else None

    def get_method_signature_hook(self, fullname: str) -> Optional[Callable[[MethodSigContext], FunctionLike]]:
        owner, _, name = fullname.rpartition(".")
        return partial(self._syntax, name) if owner == _PROXY and name in ("__getitem__", "__call__", "__aiter__") else None

    def _instance(self, fullname: str, *arguments: Type) -> Instance:
        symbol = self.lookup_fully_qualified(fullname)
        assert symbol is not None and isinstance(symbol.node, TypeInfo), fullname
        return Instance(symbol.node, arguments)

    def _opened(self, context: FunctionContext) -> Type:
        """Replaces Any in the result of ``serve`` or ``connect``."""
        manager = get_proper_type(context.default_return_type)
        kinds, targets, *_ = context.arg_types
        served = _instance_of(kinds[0]) if kinds else None
        target = get_proper_type(targets[0]) if targets else None
        if served is None or not isinstance(manager, Instance):
            return manager
        if isinstance(target, AnyType) and context.callee_arg_names[1] == "to":
            return manager  # It may be a set of shards.
        opened = self._instance(_PROXY, _without_variables(served))
        if isinstance(target, Instance) and target.type.fullname == _SHARDS:
            opened = self._instance(_SHARDS, opened)
        return manager.copy_modified(args=[opened, *manager.args[1:]])

    def _attribute(self, name: str, context: AttributeContext) -> Type:
        served = _served_by(context)
        if served is None:
            return context.default_attr_type
        symbol = served.type.get(name)
        if symbol is not None and isinstance(symbol.node, Var):
            part = get_proper_type(find_member(name, served, served))
            if isinstance(part, Instance) and _may_be_part(part.type):
                return self._instance(_PROXY, part)
        if symbol is not None and _is_property(symbol.node) and (value := find_member(name, served, served)) is not None:
            return self._coroutine(value)
        special = f"__{name.rstrip('_')}__"
        method = _method(served, name if _is_remote(served.type, name) else special, context, name)
        if symbol is not None and symbol.fullname == _NOT_AWAITED:
            return method
        return self._awaited(method) if isinstance(method, FunctionLike) else method

    def _syntax(self, name: str, context: MethodSigContext) -> FunctionLike:
        """Returns the signature for ``proxy[key]``, ``proxy()`` or ``async for``."""
        served = _served_by(context)
        method = None if served is None else _method(served, "__iter__" if name == "__aiter__" else name, context, name)
        if not isinstance(method, FunctionLike):
            return context.default_signature
        if name != "__aiter__":
            return self._awaited(method)
        iterator = get_proper_type(method.items[0].ret_type)
        if not isinstance(iterator, Instance) or not iterator.args:
            return context.default_signature
        return context.default_signature.copy_modified(ret_type=self._instance("typing.AsyncIterator", iterator.args[0]))

    def _coroutine(self, result: Type) -> Instance:
        anything = AnyType(TypeOfAny.special_form)
        return self._instance("typing.Coroutine", anything, anything, result)

    def _awaited(self, method: FunctionLike) -> FunctionLike:
        def convert(item: CallableType) -> CallableType:
            result = get_proper_type(item.ret_type)
            is_watch = isinstance(result, Instance) and result.type.fullname == _WATCH
            return item if is_watch else item.copy_modified(ret_type=self._coroutine(item.ret_type))

        return convert(method) if isinstance(method, CallableType) else Overloaded([convert(item) for item in method.items])


def _without_variables(served: Instance) -> Instance:
    """Gives a generic class that was passed without parameters the parameters Any."""
    return served.copy_modified(args=[AnyType(TypeOfAny.special_form) if given in served.type.defn.type_vars else given for given in served.args])


def _served_by(context: _MemberContext) -> Optional[Instance]:
    """Returns the replicated class behind a proxy, if it is known."""
    proxy = get_proper_type(context.type)
    served = get_proper_type(proxy.args[0]) if isinstance(proxy, Instance) and proxy.args else None
    return served if isinstance(served, Instance) and not served.type.fallback_to_any else None


def _method(served: Instance, name: str, context: _MemberContext, written: str) -> Type:
    """Returns the type of a bound method. Reports an error if callers cannot use it."""
    found = find_member(name, served, served) if _is_remote(served.type, name) else None
    if found is None:
        context.api.fail(f'"{served.type.name}" has no command, query or part "{written}"', context.context, code=errorcodes.ATTR_DEFINED)
        return AnyType(TypeOfAny.from_error)
    return get_proper_type(found)


def plugin(version: str) -> type[Plugin]:
    """The entry point that mypy calls."""
    return _ProxyPlugin

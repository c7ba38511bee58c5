"""Turns the commands in a log back into the method calls of a replicated class."""

from __future__ import annotations

from typing import Any, NamedTuple, Optional

from ._call_formats import parse_call
from ._classes._replicated import get_model


class Call(NamedTuple):
    """A call of a command of a ``replicated`` class."""

    method: str
    """The name that callers use. For a part, it begins with the part's name: ``orders.put``."""
    arguments: dict[str, Any]
    """The arguments by name, with their declared types."""

    def __str__(self) -> str:
        return f"{self.method}({', '.join(f'{name}={value!r}' for name, value in self.arguments.items())})"


def decode_call(kind: type, command: bytes) -> Optional[Call]:
    """Decodes a command of a ``replicated`` class, such as one from a feed::

        for item in client.feed(start):
            call = oarlock.decode_call(Stock, item.command)
            if call is not None and call.method == "add":
                print(item.index, call.arguments["item"])

    Returns None if the command is not a method call; such a command does not change the object. The item's ``refused``
    says whether the call raised an exception. Arguments that only a newer program has are omitted. Raises TypeError if the
    class lacks the method, or if an argument does not fit its type.
    """
    model, call = get_model(kind), parse_call(command)
    if call is None or call[0] == "":
        return None
    name, sent = call
    method = model.newest_commands.get(name)
    if method is None:
        raise TypeError(f"{kind.__name__} has no command {name!r:.100}: a newer program may have sent it")
    try:
        arguments = method.decode_arguments(sent)
    except (TypeError, OverflowError) as error:
        raise TypeError(f"this call of {name} does not fit {kind.__name__}: {error}") from error
    return Call(".".join([*method.owner.attributes, name[len(method.owner.prefix) :]]), arguments)

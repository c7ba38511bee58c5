"""The command that calls a method of a replicated class, and the text with which its result reports a refusal."""

from __future__ import annotations

from typing import Any, Optional

from ._failures import text_of
from ._machine import CommandError
from ._msgpack import unpack


def parse_call(command: bytes) -> Optional[tuple[str, dict[str, Any]]]:
    """Returns the name and the plain arguments of a call, or None if the command is not a call."""
    try:
        call = unpack(command)
        name, sent = call["Method"], call["Args"]
    except (ValueError, TypeError, KeyError):
        return None
    return (name, sent) if isinstance(name, str) and isinstance(sent, dict) else None


def refusal_text(error: Exception) -> str:
    """Returns the text of an exception in a result. It is replicated, and never empty."""
    if isinstance(error, CommandError) and isinstance(getattr(error, "payload", None), (bytes, bytearray)):
        return error.payload.decode(errors="replace") or "refused"
    # Replace lone surrogates: an argument in JSON can contain one, and UTF-8 cannot encode it.
    return f"{type(error).__name__}: {text_of(error)}".encode(errors="replace").decode()

"""Warns the author of an application (design/guards.md#notes-and-problems)."""

from __future__ import annotations

import inspect
import logging
import warnings

from ._failures import is_ours

log = logging.getLogger("oarlock")


def show_warning(text: str) -> None:
    """Issues a warning at the application's line. A filter can hide it, but cannot turn it into an exception."""
    frame = inspect.currentframe()
    assert frame is not None
    while frame.f_back is not None and is_ours(frame.f_globals.get("__package__")):
        frame = frame.f_back
    file, line = frame.f_code.co_filename, frame.f_lineno
    try:
        try:
            warnings.warn_explicit(text, RuntimeWarning, file, line, frame.f_globals.get("__name__", file))
        except RuntimeWarning as warning:
            warnings.showwarning(warning, RuntimeWarning, file, line, None, None)
    except Exception:  # The program's own showwarning, or a closed stderr, would fail a command on one server alone.
        log.warning("%s", text, exc_info=True)

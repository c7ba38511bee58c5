"""Prints why a server has stopped or needs a bootstrap, if the program has set up no logging. See docs/dev/design/bindings.md#stops."""

from __future__ import annotations

import json
import logging

from ._errors import Closed, UsageError, translate_advice
from ._ffi import _abi, _header
from ._locks import Mutex
from ._status import Status

DEFAULT_HANDLER = logging.NullHandler()
"""Discards the log of a program that has no handler of its own."""

_DEFAULT_GROUP = 1

log = logging.getLogger("oarlock.server")


def _is_logging_set_up() -> bool:
    """Reports whether the program handles the errors that servers log, or has turned them off."""
    logger: logging.Logger | None = log
    while logger is not None:
        if not logger.propagate or any(handler is not DEFAULT_HANDLER for handler in logger.handlers):
            return True
        logger = logger.parent
    return not log.isEnabledFor(logging.ERROR)


class StopPrinter:
    """Prints each error that stops one server or its shards, and its need for a bootstrap, once."""

    def __init__(self, server: int, name: str) -> None:
        self._server, self._name = server, name
        self._printed: list[str] = []
        self._lock = Mutex()

    def watch_server(self) -> None:
        """Waits until the started server stops or is closed."""
        self.problem_found()  # Its event may have come before the server had a status.
        lib = _abi.library()
        status = lib.server_wait_stopped(self._server, _header.FOREVER)
        if status != Status.ERR_CLOSED:
            self._print(f"{self._name} has stopped", str(_abi.last_failure(status, lib)))

    def group_stopped(self, group: int, error: str) -> None:
        """Handles the stop of a replica. The default group is left to ``watch_server``, because a repair may follow."""
        if group != _DEFAULT_GROUP:
            self._print(f"{self._name} has stopped group {group}", translate_advice(error))

    def problem_found(self) -> None:
        """Handles a new problem of the server. Unlike other waits at the start, that for a bootstrap never ends by itself."""
        self._print_problems("needs_bootstrap", f"{self._name} waits")

    def events_dropped(self) -> None:
        """Looks for stopped shards, whose events may be among the dropped ones."""
        self._print_problems("shards_stopped", self._name)

    def _print_problems(self, kind: str, subject: str) -> None:
        if _is_logging_set_up():
            return
        try:
            status = json.loads(_abi.call_for_text(_abi.library().server_status_json, self._server))
        except (UsageError, Closed):  # The server is still starting, or was closed.
            return
        for problem in status["kinds"]:
            if problem["kind"] == kind:
                self._print(subject, translate_advice(problem["text"].replace("\n", " ")))

    def _print(self, subject: str, error: str) -> None:
        if _is_logging_set_up() or logging.lastResort is None:
            return
        # A failed disk stops all groups and the server. Their errors differ only in prefixes and line breaks.
        line = " ".join(error.split())
        with self._lock:
            if any(line.endswith(earlier) or earlier.endswith(line) for earlier in self._printed):
                return
            self._printed.append(line)
        logging.lastResort.handle(log.makeRecord(log.name, logging.ERROR, __file__, 0, "%s: %s", (subject, error.rstrip()), None))

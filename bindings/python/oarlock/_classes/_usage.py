"""Counts the calls of a replica's commands, for the metrics (design/operations.md#the-applications-metrics)."""

from __future__ import annotations

from typing import Any


class CommandUsage:
    """``calls`` and ``seconds`` include the refused calls."""

    __slots__ = ("calls", "refused", "seconds")

    def __init__(self) -> None:
        self.calls = self.refused = 0
        self.seconds = 0.0

    def add(self, result: bytes, seconds: float) -> None:
        """Counts a call with its encoded result, which begins with the text of any refusal."""
        self.calls += 1
        self.refused += not result.startswith(b"\x92\xa0")
        self.seconds += seconds

    def add_series(self, calls: int, seconds: float) -> None:
        """Counts calls whose refusals the caller has counted already."""
        self.calls += calls
        self.seconds += seconds

    def report(self, name: str) -> dict[str, Any]:
        """Returns an element of the output of OAR_WORK_USAGE."""
        return {"name": name, "executed": self.calls - self.refused, "refused": self.refused, "nanos": int(self.seconds * 1e9)}

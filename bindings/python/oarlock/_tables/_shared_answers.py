"""Lets the readers of a watch that are at one position share an answer (design/tables.md#watches)."""

from __future__ import annotations

from collections.abc import Callable
from typing import Union

from .._topics import NotYet

SHARED_BYTES_MAX = 4 << 20
_ITEM_BYTES = 400  # The memory of an item, apart from its request and its answer.


class SharedAnswers:
    """The recent answers of all watches of one server. They belong to one thread."""

    def __init__(self) -> None:
        self._outcomes: dict[tuple[object, bytes], Union[bytes, tuple[bytes, ...]]] = {}  # An answer, or the topics to wait for.
        self._bytes = 0

    def answer(self, view: object, request: bytes, run: Callable[[], bytes]) -> bytes:
        """Returns or raises what ``run`` does for a request. ``view`` stands for one state of one replica."""
        outcome = self._outcomes.get((view, request))
        if outcome is None:
            try:
                outcome = run()
            except NotYet as not_yet:
                outcome = tuple(not_yet.topics)
            size = len(request) + (len(outcome) if isinstance(outcome, bytes) else sum(map(len, outcome))) + _ITEM_BYTES
            if self._bytes + size > SHARED_BYTES_MAX:  # Most items are of earlier views.
                self._outcomes, self._bytes = {}, 0
            if size <= SHARED_BYTES_MAX:
                self._outcomes[view, request] = outcome
                self._bytes += size
        if isinstance(outcome, tuple):
            raise NotYet(*outcome)
        return outcome

"""Waiting queries: a query answers "not yet" and names topics, and a command marks topics as changed."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Optional, Union

Topic = Union[str, bytes]


def _encode(topic: Topic) -> bytes:
    if isinstance(topic, str):
        return topic.encode(errors="surrogatepass")
    if isinstance(topic, (bytes, bytearray, memoryview)):
        return bytes(topic)
    raise TypeError(f"a topic must be a str or bytes, not {type(topic).__name__}")


class NotYet(Exception):
    """Raise this in a query that has no answer yet. The caller keeps waiting, and the server runs the query again when
    ``oarlock.changed`` marks one of ``topics``. Without topics, it runs the query again after every batch of
    commands::

        def query(self, key):
            if key not in self.values:
                raise oarlock.NotYet(key)
            return self.values[key]

    A topic is any str or bytes; a str is the same topic as its UTF-8 encoding. The query may also run again although
    nothing has changed.
    """

    def __init__(self, *topics: Topic) -> None:
        super().__init__(*topics)
        self.topics = tuple(map(_encode, topics))


class _Marks(threading.local):
    topics: Optional[set[bytes]] = None  # It is None on a thread that runs no state machine.


_marks = _Marks()


def changed(*topics: Topic) -> None:
    """Marks topics as changed, so that the queries that wait for them run again after this batch. Call it from a
    command, a timer or a migration, on the thread that the library called. Marking too many topics is harmless. After a
    restore, all waiting queries run again.

    Topics are not part of the state. Outside a server, as in a unit test, this function does nothing.
    """
    encoded, marked = tuple(map(_encode, topics)), _marks.topics
    if marked is not None:
        marked.update(encoded)


@contextmanager
def collecting() -> Iterator[set[bytes]]:
    """Yields a set that receives the topics that this thread marks."""
    outer, marked = _marks.topics, set[bytes]()
    _marks.topics = marked
    try:
        yield marked
    finally:
        _marks.topics = outer

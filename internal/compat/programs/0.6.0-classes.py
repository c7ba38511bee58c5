"""This program notices if a client gets no answer to a query that hangs on one server, and if a restore leaves out the
local attributes of a constructor that runs only once for each object."""

import io
import threading

import oarlock
import oarlock.testing

blocked, ended = threading.Event(), threading.Event()


@oarlock.replicated(application="tally", strict=True, local=["cache"])
class Tally:
    def __init__(self) -> None:
        if hasattr(self, "count"):
            return
        self.count: int = 0
        self.cache: dict[str, int] = {}

    @oarlock.command
    def add(self) -> None:
        self.count += 1

    @oarlock.query
    def total(self) -> int:
        if not blocked.is_set():
            blocked.set()
            ended.wait()
        return self.count


saved, restored, file = oarlock.Replica(Tally), oarlock.Replica(Tally), io.BytesIO()
saved.state.count = 5
saved.snapshot(file)
restored.restore(io.BytesIO(file.getvalue()))
assert (restored.state.count, restored.state.cache) == (5, {})

with oarlock.testing.Cluster(lambda: oarlock.Replica(Tally)) as cluster:
    with oarlock.connect(Tally, cluster.client(), timeout=45) as writer, oarlock.connect(Tally, cluster.client(), timeout=45) as reader:
        writer.add()
        writing = threading.Thread(target=lambda: blocked.wait() and writer.add(), daemon=True)
        writing.start()
        try:
            assert reader.total() in (1, 2)  # The second command is concurrent.
        finally:
            ended.set()
        writing.join()

"""The snapshot streams: wrapping them, closing them, and reading them to the end."""

from __future__ import annotations

import contextlib
import io

import pytest
from conftest import TIMEOUT, Counter

import oarlock
import oarlock.testing


@contextlib.contextmanager
def restarted_from_snapshot(make_config, machine):
    """Yields a server that was restarted from a snapshot in which the counter is 41."""
    config = make_config(kind="pebble")
    with oarlock.Server(config, 1, machine()) as server:
        server.wait_ready(TIMEOUT)
        server.propose(b"41", TIMEOUT)
        server.snapshot(TIMEOUT)
    with oarlock.Server(config, 1, machine()) as server:
        yield server


class Padded(Counter):
    """Leaves the padding of its snapshot unread, and optionally closes the reader."""

    padding, closes = b"", False

    def apply(self, entry):
        self.value += int(entry.command) if entry.command in (b"1", b"41") else 7
        return b"%d" % self.value

    def snapshot(self, writer):
        writer.write(b"%20d" % self.value + self.padding)

    def restore(self, reader):
        digits = reader.read(20)
        if len(digits) < 20:
            raise ValueError("too short")
        self.value = int(digits)
        if self.closes:
            reader.close()


LEAVE_DATA_UNREAD = [
    type("LittleLeft", (Padded,), {"padding": b"!"}),
    type("MuchLeft", (Padded,), {"padding": b"!" * 3_000_000}),
    type("LeftAndClosed", (Padded,), {"padding": b"!", "closes": True}),
]


@pytest.mark.parametrize("machine", LEAVE_DATA_UNREAD)
def test_a_restore_that_leaves_a_part_unread_is_a_failure(make_config, machine):
    with restarted_from_snapshot(make_config, machine) as server, pytest.raises(oarlock.StateMachineError, match="restore has left .* unread"):
        server.wait_ready(TIMEOUT)


@pytest.mark.parametrize("machine", [LEAVE_DATA_UNREAD[0], LEAVE_DATA_UNREAD[2]])
def test_a_check_finds_a_restore_that_leaves_a_part_unread(machine):
    with pytest.raises(oarlock.testing.CheckFailed, match="restore has left .* unread"):
        oarlock.testing.check_state_machine(machine, [b"1", b"2"], snapshots_unchecked=True, commands=20)


def test_restore_may_read_the_exact_length_without_reaching_eof(make_config):
    with restarted_from_snapshot(make_config, Padded) as server:
        server.wait_ready(TIMEOUT)
        assert server.query(b"", TIMEOUT) == b"41"


def test_a_machine_that_reads_the_exact_length_passes_the_check():
    oarlock.testing.check_state_machine(Padded, [b"1", b"2"], snapshots_unchecked=True, commands=20)


def test_a_reader_may_be_wrapped(make_config):
    class Text(Counter):
        def restore(self, reader):
            self.value = int(io.TextIOWrapper(reader).read())

    with restarted_from_snapshot(make_config, Text) as server:
        server.wait_ready(TIMEOUT)
        assert server.query(b"", TIMEOUT) == b"41"


class TextSnapshots(Counter):
    """Uses a TextIOWrapper, which closes the underlying stream when it is garbage-collected."""

    def apply(self, entry):
        self.value += len(entry.command)
        return b"%d" % self.value

    def snapshot(self, writer):
        io.TextIOWrapper(writer).write(f"{self.value}.")

    def restore(self, reader):
        digits, _ = io.TextIOWrapper(reader, errors="replace").read().split(".")
        self.value = int(digits)


class ConcurrentTextSnapshots(TextSnapshots):
    """Like TextSnapshots, but writes the snapshot on the second thread."""

    def prepare_snapshot(self):
        return self.value

    def write_snapshot(self, prepared, writer):
        io.TextIOWrapper(writer).write(f"{prepared}.")


# The check makes writes fail, and from Python 3.13 a wrapper reports such a failure when it is garbage-collected.
@pytest.mark.filterwarnings("ignore:Exception ignored .*TextIOWrapper")
@pytest.mark.parametrize("machine", [TextSnapshots, ConcurrentTextSnapshots])
def test_a_writer_may_be_wrapped(make_config, machine):
    with restarted_from_snapshot(make_config, machine) as server:
        server.wait_ready(TIMEOUT)
        assert server.query(b"", TIMEOUT) == b"2"
    oarlock.testing.check_state_machine(machine, [b"1", b"22"], snapshots_unchecked=True, commands=20)


def test_a_closed_writer_refuses_writes():
    class Closing(TextSnapshots):
        def snapshot(self, writer):
            with writer:
                writer.write(b"1")
            writer.write(b"2")

    with pytest.raises(ValueError, match="write to a snapshot that was closed"):
        Closing().prepare_snapshot()


class PartialRestore(Counter):
    """Keeps a partial state if restore fails."""

    partial, refuses_snapshots = False, False

    def apply(self, entry):
        self.value += len(entry.command)
        return b"%d" % self.value

    def state_hash(self):
        return self.value

    def snapshot(self, writer):
        if self.partial and self.refuses_snapshots:
            raise RuntimeError("half a state")
        writer.write(b"%d." % self.value)

    def restore(self, reader):
        self.partial, self.value = True, 77
        digits, _ = reader.read().split(b".")
        self.partial, self.value = False, int(digits)


def test_a_partly_restored_machine_passes_only_if_it_refuses_snapshots():
    with pytest.raises(oarlock.testing.CheckFailed, match="after it had already changed the state .*return an error when capturing a snapshot from then on"):
        oarlock.testing.check_state_machine(PartialRestore, [b"1", b"22"], snapshots_unchecked=True, commands=20)
    refusing = type("Refusing", (PartialRestore,), {"refuses_snapshots": True})
    oarlock.testing.check_state_machine(refusing, [b"1", b"22"], snapshots_unchecked=True, commands=20)

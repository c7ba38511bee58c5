"""The Python member program of the parity test. ../README.md describes the protocol."""

from __future__ import annotations

import contextlib
import dataclasses
import logging
import socket
import sys
import threading
from typing import BinaryIO

import oarlock


class Counter(oarlock.Versioned, oarlock.Admitter):
    def __init__(self, server_id: int, version: int) -> None:
        self.server_id, self.version, self.value = server_id, version, 0
        self.not_yet = 0  # how often a query had no answer

    def versions(self) -> tuple[int, int]:
        return 1, self.version

    def set_version(self, active: int) -> None:
        self.active = active

    def migrate(self, to: int, entry: oarlock.Entry) -> None:
        self.value *= 100 if to == 2 else 1

    def admit(self, command: bytes) -> None:
        if command == b"13":
            raise oarlock.RejectedError("an unlucky number")

    def state_hash(self) -> int:
        return self.value

    def apply(self, entry: oarlock.Entry) -> bytes:
        if entry.command == b"break %d" % self.server_id:
            raise RuntimeError("broken on request")
        if entry.command.startswith(b"skew "):
            self.value += 1000 * (int(entry.command[5:]) == self.server_id)
            return b"0"
        if entry.command.isdigit() and int(entry.command) > 0:
            self.value += int(entry.command)
            oarlock.changed("value")
        return b"%d" % self.value

    def query(self, request: bytes) -> bytes:
        if self.value < int(request or 0):
            self.not_yet += 1
            raise oarlock.NotYet("value")
        return b"%d" % self.value

    def snapshot(self, writer: BinaryIO) -> None:
        writer.write(b"%d.%d" % (self.value, self.active))

    def restore(self, reader: BinaryIO) -> None:
        self.value = int(reader.read().removesuffix(b".%d" % self.active))


class Tally(oarlock.StateMachine):
    """The state machine of a shard."""

    alive = 0

    def __init__(self, shard: oarlock.ShardInfo) -> None:
        self.value = 0
        Tally.alive += 1

    def apply(self, entry: oarlock.Entry) -> bytes:
        self.value += 1
        return b"%d" % self.value

    def query(self, request: bytes) -> bytes:
        return b"%d" % self.value

    def state_hash(self) -> int:
        return self.value

    def snapshot(self, writer: BinaryIO) -> None:
        writer.write(b"%d" % self.value)

    def restore(self, reader: BinaryIO) -> None:
        self.value = int(reader.read())

    def close(self) -> None:
        Tally.alive -= 1


def seconds(milliseconds: str) -> float:
    return int(milliseconds) / 1000


class Program:
    """Each do_ method handles the request of that name, and returns the words of the answer."""

    node: oarlock.Node

    def __init__(self, cluster: str, server_id: str, data_dir: str, address: str, client_address: str, *pairs: str):
        settings = dict(pair.split("=", 1) for pair in pairs)
        self.name, self.version = settings.pop("program.name", "counter"), int(settings.pop("program.version", 1))
        self.former_names = settings.pop("program.former_name", "").split()
        self.shared_port, tag = settings.pop("program.shared_port", "") == "true", settings.pop("program.tag", None)
        files = [settings.pop(f"tls.{key}") for key in oarlock.TLS._fields if f"tls.{key}" in settings]
        self.options = oarlock.NodeOptions(
            data_dir, cluster=cluster, address=address, client_address=client_address,
            tls=oarlock.TLS(*files) if files else None, settings=settings,
            name=tag and f"node-{server_id}", tags=tag and {"api": tag},
        )  # fmt: skip
        self.id = int(server_id)
        self.work_state = 0, 0  # The pair holds the term of the running work and the number of starts.

    def new_node(self) -> oarlock.Node:
        machine = Counter(self.id, self.version)
        self.node = oarlock.Node(
            self.options, self.id, machine, application=self.name, former_names=self.former_names, shared_port=self.shared_port,
            kinds={"tally": oarlock.Kind(Tally, application="tally")},
        )  # fmt: skip
        if self.shared_port:
            host, port = self.options.address.split(":")
            threading.Thread(target=self.accept_all, args=(socket.create_server((host, int(port))),), daemon=True).start()
        return self.node

    def accept_all(self, listener: socket.socket) -> None:
        while True:
            threading.Thread(target=self.route, args=(listener.accept()[0],), daemon=True).start()

    def route(self, connection: socket.socket) -> None:
        with connection:
            if not self.node.claim(connection):
                connection.sendall(connection.recv(1))

    def do_export(self, file: str, value: str, index: str) -> None:
        machine = Counter(self.id, self.version)
        machine.value = int(value)
        oarlock.backup_machine(file, machine, index=int(index), application=self.name)

    def do_restore(self, file: str) -> None:
        self.new_node().create_from_backup(file)

    def do_profile(self, server_id: str) -> str:
        profile = self.node.profile(int(server_id))
        return f"{profile.id} {profile.name} {profile.tags.get('api', '')}"

    def do_watch(self, timeout: str, value: str) -> None:
        self.watch = self.node.query_future(value.encode(), seconds(timeout))

    def do_watched(self) -> str:
        return self.watch.result().decode()

    def do_notyet(self) -> str:
        return str(self.node.machine.not_yet)

    def do_append(self, timeout: str, number: str) -> str:
        value, index = self.node.propose_indexed(number.encode(), seconds(timeout))
        return f"{value.decode()} {index}"

    def do_follow(self, timeout: str, start: str) -> None:
        self.feed = self.node.feed(int(start), seconds(timeout))

    def do_next(self) -> str:
        try:
            item = next(self.feed)
        except oarlock.FeedGone as gone:
            return f"gone {gone.first}"
        except oarlock.FeedAhead:
            return "ahead"
        return f"{item.index} {item.command.decode()}"

    def do_run(self, *pairs: str) -> None:
        members = {int(member): address for member, _, address in (pair.partition("=") for pair in pairs)}
        self.options = dataclasses.replace(self.options, members=members)
        self.new_node().start()

    def do_create(self, *members: str) -> None:
        pairs = (member.split("=") for member in members)
        self.new_node().create([oarlock.Member(int(server_id), address) for server_id, address in pairs])

    def do_join(self, timeout: str, *addresses: str) -> None:
        self.new_node().join(addresses, seconds(timeout))

    def do_start(self) -> None:
        self.new_node().start()

    def do_ready(self, timeout: str) -> None:
        self.node.wait_ready(seconds(timeout))

    def do_stopped(self, timeout: str) -> str:
        try:
            self.node.wait_stopped(seconds(timeout))
        except oarlock.TimeoutError:
            raise
        except oarlock.Error as error:
            return f"failed {error}"
        return "closed"

    def do_add(self, timeout: str, number: str) -> str:
        return self.node.propose(number.encode(), seconds(timeout)).decode()

    def do_break(self, timeout: str, server_id: str) -> str:
        return self.node.propose(f"break {server_id}".encode(), seconds(timeout)).decode()

    def do_skew(self, timeout: str, server_id: str) -> str:
        return self.node.propose(f"skew {server_id}".encode(), seconds(timeout)).decode()

    def do_rules(self) -> str:
        info = self.node.server.group_info()
        return f"{info.version} {info.finalized} {info.held} {info.quarantined}".lower()

    def do_upgrade(self, timeout: str, action: str) -> str:
        status = self.node.upgrade(oarlock.UpgradeAction(int(action)), seconds(timeout))
        return f"{status.version} {status.finalized} {status.held} {len(status.blockers)}".lower()

    def do_verify(self, timeout: str) -> str:
        result = self.node.verify(seconds(timeout))
        return "equal" if result.agrees else "different" if result.differences else "incomplete"

    def do_replace(self, timeout: str, server_id: str) -> None:
        self.node.replace_state(int(server_id), seconds(timeout))

    def do_release(self, timeout: str, server_id: str) -> None:
        self.node.release_quarantine(int(server_id), seconds(timeout))

    def do_get(self, timeout: str) -> str:
        return self.node.server.query(b"", seconds(timeout)).decode()

    def do_role(self) -> str:
        info = self.node.server.group_info()
        return f"{'leader' if info.role == oarlock.Role.LEADER else 'other'} {info.term}"

    def do_voters(self, timeout: str) -> str:
        return " ".join(map(str, sorted(member.id for member in self.node.members(seconds(timeout)).voters)))

    def do_problems(self) -> str:
        problems = self.node.problems()
        return f"{len(problems)} {'; '.join(problems)}"

    def do_transfer(self, timeout: str, server_id: str) -> None:
        self.node.transfer_leadership(int(server_id), seconds(timeout))

    def do_remove(self, timeout: str, server_id: str) -> None:
        self.node.remove(int(server_id), seconds(timeout))

    def do_leave(self, timeout: str) -> None:
        self.node.leave(seconds(timeout))

    def do_shards(self, timeout: str, count: str) -> None:
        self.shards = self.node.create_shards("tallies", seconds(timeout), kind="tally", count=int(count))

    def do_bump(self, timeout: str, key: str) -> str:
        return self.shards[key].propose(key.encode(), seconds(timeout)).decode()

    def do_tally(self, timeout: str, number: str) -> str:
        return self.shards.shard(int(number)).query(b"", seconds(timeout)).decode()

    def do_tallies(self) -> str:
        return str(Tally.alive)

    def do_drain(self, timeout: str, server_id: str) -> None:
        self.node.drain(int(server_id), seconds(timeout))

    def do_undrain(self, timeout: str, server_id: str) -> None:
        self.node.cancel_drain(int(server_id), seconds(timeout))

    def do_balance(self, timeout: str) -> None:
        self.node.balance(seconds(timeout))

    def do_work(self) -> None:
        def work(leadership: oarlock.Leadership) -> None:
            self.work_state = leadership.term, self.work_state[1] + 1
            leadership.wait_ended()
            self.work_state = 0, self.work_state[1]

        def run() -> None:
            with contextlib.suppress(oarlock.Fenced):  # The request `stopped` reports this failure.
                self.node.while_leader(work)

        threading.Thread(target=run).start()

    def do_working(self) -> str:
        return "%d %d" % self.work_state

    def do_close(self) -> None:
        if hasattr(self, "node"):
            self.node.close()


def error_kind(request: str, error: oarlock.Error) -> str:
    if request in ("add", "append", "break", "skew", "bump") and error.maybe_committed:
        return "unknown"
    kinds = {
        oarlock.RejectedError: "rejected", oarlock.AlreadyFormatted: "exists", oarlock.NotFormatted: "nostore",
        oarlock.TimeoutError: "timeout",
    }  # fmt: skip
    return next((kind for exception, kind in kinds.items() if isinstance(error, exception)), "failed")


def main() -> None:
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    program = Program(*sys.argv[1:])
    try:
        for line in sys.stdin:
            request, *arguments = line.split()
            try:
                answer = f"ok {getattr(program, f'do_{request}')(*arguments) or ''}"
            except oarlock.Error as error:
                answer = f"error {error_kind(request, error)} {error}"
            print(" ".join(answer.split()), flush=True)
    finally:
        program.do_close()


if __name__ == "__main__":
    main()

"""The versions of methods at level 0, where a group has no schema."""

from __future__ import annotations

from typing import Any

from .._msgpack import pack
from .._values._schema import Schema, lacks_version
from ._replicated import Model


class MethodVersions:
    """A base of Replica. Commands without a method name maintain its two tables."""

    model: Model
    _schema: Schema | None

    def __init__(self) -> None:
        self.active: dict[str, int] = {}  # The version of each command that the group executes.
        self.has: dict[int, dict[str, int]] = {}  # The newest versions that each server supports.

    def lacks_own_versions(self, server_id: int) -> bool:
        """Reports whether this server has method versions to report or to activate. Any thread may call it."""
        own, active = self.model.newest, self.active
        return self._schema is None and (self.has.get(server_id) != own or any(v > active.get(n, 0) for n, v in own.items()))

    @staticmethod
    def _versions_in(sent: dict[str, Any]) -> dict[str, int] | None:
        versions = sent.get("Versions")
        return versions if isinstance(versions, dict) and all(type(n) is str and type(v) is int for n, v in versions.items()) else None

    def _versions_after(self, sent: dict[str, Any]) -> dict[str, int]:
        """Returns the active versions after a command without a method name. In a new group, the first versions
        reported become active."""
        versions = self._versions_in(sent)
        if versions is None or (self.active and sent.get("Switch") is not True):
            return self.active
        return {name: max(self.active.get(name, 0), versions.get(name, 0)) for name in {**self.active, **versions}}

    def _apply_versions(self, sent: dict[str, Any]) -> bytes:
        versions = self._versions_in(sent)
        if versions is None:
            return pack(["these are not versions", None])
        if type(sent.get("Server")) is int:
            self.has[sent["Server"]] = versions
        active = self._versions_after(sent)
        self._require_versions(active)
        self.active = active
        return pack(["", None])

    def _require_versions(self, active: dict[str, int]) -> None:
        for name, version in active.items():
            method = self.model.commands.get((name, version))
            if method is None or not method.legacy:
                raise lacks_version(self.model.kind, name, version)

"""Results of checks of a state machine."""

from __future__ import annotations

from typing import Any, NamedTuple, Optional

from ._errors import BY_STATUS, Error
from ._status import Status


class Command(NamedTuple):
    """A command that was part of a failed check."""

    number: int
    """Its position in the script, from 0."""
    index: int  # type: ignore[assignment]  # as in Entry
    term: int
    time: int
    command: bytes
    damage: str
    """How the check damaged the command on purpose; empty if it did not."""


class Finding(NamedTuple):
    """A rule that a state machine breaks."""

    check: str
    """The rule."""
    text: str
    """What happened, with the traceback of an exception."""
    command: Optional[Command]
    """The command that triggered the problem, or None."""
    hashes: list[str]
    """The hashes of two states that should be equal. Empty if the states do not differ."""
    script: list[Command]
    """The few commands that reproduce the problem, in order."""
    seed: int
    """The seed that reproduces the problem: ``seed``, or ``clusters_from`` with ``clusters=1`` for a simulated
    cluster."""
    clustered: bool
    """It happened in a simulated cluster."""
    story: str
    """What happened in that cluster, one line for each event."""
    whole: str
    """All of this as text, without the story."""

    def __str__(self) -> str:
        return self.whole


class Report(NamedTuple):
    """The result of a check."""

    findings: list[Finding]
    unchecked: list[str]
    """What could not be checked, and how to change that."""
    checks: int
    """The number of checked rules."""
    commands: int
    """The number of commands."""
    final: str
    """The hash of the state after the last command, in 16 hexadecimal digits; empty if there is none. It must be the
    same in every process, on every machine and in every version of the program that runs in one cluster. Compare it
    with a fixed value in a test, to find dependencies on the environment or on the order of a set."""
    clusters: int
    """The number of simulated clusters. The numbers below are for all of them together."""
    changes: int
    queries: int
    snapshots: int
    restores: int
    faults: int
    virtual_seconds: float


class CheckFailed(Error, AssertionError):
    """A state machine breaks a rule. The text names the rule and the command, and ``report`` has the details.
    ``__cause__`` is the exception that the state machine has raised, if any."""

    status = Status.ERR_CHECK_FAILED

    report: Report

    def __init__(self, text: str = "", report: Any = None) -> None:
        super().__init__(text, None if isinstance(report, Report) else report)
        if isinstance(report, Report):
            self.report = report

    def __reduce__(self) -> Any:
        return CheckFailed, (self.args[0], getattr(self, "report", None))


BY_STATUS[Status.ERR_CHECK_FAILED] = CheckFailed


def _command(raw: dict[str, Any]) -> Command:
    return Command(
        raw["number"], raw["index"], raw["term"], raw["time"], bytes.fromhex(raw["hex"]), raw.get("damage", "")
    )


IN_C = {"OAR_CHECK_SNAPSHOTS_VARY": "snapshots_vary=True", "OAR_CHECK_SNAPSHOTS_UNCHECKED": "snapshots_unchecked=True"}


def in_python(text: str) -> str:
    """Replaces the C names in a text of the library by the Python names."""
    for name, here in IN_C.items():
        text = text.replace(name, here)
    return text


def report_of(raw: dict[str, Any]) -> Report:
    """A report, of the library's JSON."""
    findings = [
        Finding(
            in_python(f["check"]), in_python(f["text"]), _command(f["command"]) if "command" in f else None, f.get("hashes", []),
            [_command(c) for c in f.get("script", [])], f["seed"], f["clustered"], f.get("story", ""), in_python(f["whole"]),
        )
        for f in raw["findings"]
    ]  # fmt: skip
    counts = {name: raw[name] for name in Report._fields if isinstance(raw.get(name), int)}
    seconds = raw["virtual_nanos"] / 1e9
    return Report(
        findings=findings, unchecked=list(map(in_python, raw["unchecked"])), final=raw["final"], virtual_seconds=seconds, **counts
    )

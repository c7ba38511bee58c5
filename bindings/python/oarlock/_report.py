"""The results of state machine checks."""

from __future__ import annotations

from typing import Any, NamedTuple, Optional

from ._errors import BY_STATUS, Error
from ._status import Status


class Command(NamedTuple):
    """A command that was part of a failed check."""

    number: int
    """The command's position in the generated sequence, starting at 0."""
    index: int  # type: ignore[assignment]  # The field deliberately hides tuple.index.
    term: int
    time: int
    command: bytes
    damage: str
    """How the check deliberately corrupted the command, or an empty string if the command is intact."""


class Finding(NamedTuple):
    """A rule violation found in a state machine."""

    check: str
    """The rule that was violated."""
    text: str
    """A description of the violation, including the traceback if an exception was raised."""
    command: Optional[Command]
    """The command that triggered the problem, or None."""
    hashes: list[str]
    """The hashes of two states that should be equal. Empty if the states do not differ."""
    script: list[Command]
    """A short sequence of commands that reproduces the problem."""
    seed: int
    """The seed that reproduces the problem. If ``clustered`` is true, call ``simulate`` with
    ``clusters_from=seed, clusters=1``. Otherwise pass it as the check's ``seed`` argument."""
    clustered: bool
    """Whether the problem occurred in a simulated cluster."""
    story: str
    """The trace of the simulated cluster, one line per event."""
    whole: str
    """The complete finding as text, excluding the trace in ``story``."""

    def __str__(self) -> str:
        return self.whole


class Report(NamedTuple):
    """The result of a check."""

    findings: list[Finding]
    unchecked: list[str]
    """The checks that could not be run, each with advice on how to enable it."""
    checks: int
    """The number of rules checked."""
    commands: int
    """The number of commands."""
    final: str
    """The hash of the state after the last command, as 16 hexadecimal digits, or empty if no hash is available. It must
    be identical across processes, hosts, and all program versions that run in the same cluster. Compare it with a
    constant in your test to detect state that depends on the environment or on the iteration order of a set."""
    clusters: int
    """The number of simulated clusters. The remaining fields are totals over all clusters."""
    changes: int
    queries: int
    snapshots: int
    restores: int
    faults: int
    virtual_seconds: float


class CheckFailed(Error, AssertionError):
    """A state machine violated a rule. The message identifies the rule and the command, and ``report`` contains the
    details. If the state machine raised an exception, ``__cause__`` is that exception."""

    status = Status.ERR_CHECK_FAILED

    report: Report

    def __init__(self, text: str = "", report: Any = None) -> None:
        super().__init__(text, None if isinstance(report, Report) else report)
        if isinstance(report, Report):
            self.report = report

    def __reduce__(self) -> Any:
        return CheckFailed, (self.args[0], getattr(self, "report", None))


BY_STATUS[Status.ERR_CHECK_FAILED] = CheckFailed


def _decode_command(raw: dict[str, Any]) -> Command:
    return Command(
        raw["number"], raw["index"], raw["term"], raw["time"], bytes.fromhex(raw["hex"]), raw.get("damage", "")
    )


PYTHON_OPTION_NAMES = {"OAR_CHECK_SNAPSHOTS_VARY": "snapshots_vary=True", "OAR_CHECK_SNAPSHOTS_UNCHECKED": "snapshots_unchecked=True"}


def translate_option_names(text: str) -> str:
    """Replaces C option names in a library message with their Python equivalents."""
    for name, python_name in PYTHON_OPTION_NAMES.items():
        text = text.replace(name, python_name)
    return text


def decode_report(raw: dict[str, Any]) -> Report:
    """Builds a Report from the library's JSON output."""
    findings = [
        Finding(
            translate_option_names(f["check"]), translate_option_names(f["text"]), _decode_command(f["command"]) if "command" in f else None, f.get("hashes", []),
            [_decode_command(c) for c in f.get("script", [])], f["seed"], f["clustered"], f.get("story", ""), translate_option_names(f["whole"]),
        )
        for f in raw["findings"]
    ]  # fmt: skip
    counts = {name: raw[name] for name in Report._fields if isinstance(raw.get(name), int)}
    seconds = raw["virtual_nanos"] / 1e9
    return Report(
        findings=findings, unchecked=list(map(translate_option_names, raw["unchecked"])), final=raw["final"], virtual_seconds=seconds, **counts
    )

"""The searches that the first replica of a class runs."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable

from .._refusals import Finding
from ._changing_queries import changed_fields
from ._context_variables import inherited_variables
from ._determinism import varying_values
from ._inference import Program
from ._lost_writes import lost_writes
from ._members import assigned_patterns, hidden_methods
from ._outside_state import broken_locals, changed_variables
from ._references import fragile_references
from ._set_order import ordered_sets

log = logging.getLogger("oarlock")

CHECKS: tuple[Callable[[Program], Iterable[Finding]], ...] = (
    fragile_references,  # It also finds the subclasses that the others need.
    varying_values,
    ordered_sets,
    inherited_variables,
    changed_fields,
    lost_writes,
    broken_locals,
    changed_variables,
    assigned_patterns,
    hidden_methods,
)


def search(program: Program, checks: Iterable[Callable[[Program], Iterable[Finding]]]) -> list[Finding]:
    """Runs the checks in their order. One that fails proves nothing, so it refuses nothing."""
    findings: list[Finding] = []
    for check in checks:
        try:
            findings += check(program)
        except Exception:  # The application's own containers and time zones can raise anything.
            log.warning("cannot search %s for mistakes", program.root.where, exc_info=True)
    return findings

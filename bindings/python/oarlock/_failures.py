"""Decides whether an exception is the result of a command, or a failure of one server."""

from __future__ import annotations

import dis
import errno
import os
import sysconfig
from typing import Optional

# These exceptions may occur on one server and not on another.
LOCAL_FAILURES = (MemoryError, RecursionError, OSError, ImportError)

# These exceptions count as failures of the state machine. SystemExit is one of them, as on a server; otherwise
# sys.exit(0) in a state machine would end the test successfully.
MACHINE_FAILURES = (Exception, SystemExit, GeneratorExit)

_RAISE = dis.opmap["RAISE_VARARGS"]


class Explained(Exception):
    """A failure whose message names its cause, so it is reported without a traceback."""


def text_of(error: BaseException) -> str:
    """Returns the message of an exception, even if its ``__str__`` is faulty."""
    try:
        return f"{error}"
    except MemoryError:
        raise
    except Exception:
        return "<exception str() failed>"  # This text can be part of a replicated result: do not reword it.


def is_local_failure(error: BaseException, packages: frozenset[str]) -> bool:
    """Reports whether an exception must stop the replica. An OSError need not, if every replica gets it: a ``raise``
    statement of the application created it, or it reports a value that is too large, such as a timestamp.

    ``packages`` holds the top-level packages that define the replicated class; they count as the application even if
    they are installed among the libraries."""
    if not isinstance(error, OSError):
        return isinstance(error, LOCAL_FAILURES)
    # Search the chained exceptions too: the application may have raised its own error while it handled a system error.
    pending: list[Optional[BaseException]] = [error]
    seen = set()
    while pending:
        link = pending.pop()
        if link is None or id(link) in seen:
            continue
        everywhere = isinstance(link, OSError) and (link.errno == errno.EOVERFLOW or _raised_by_application(link, packages))
        if isinstance(link, LOCAL_FAILURES) and not everywhere:
            return True
        seen.add(id(link))
        pending += link.__cause__, link.__context__
    return False


def _raised_by_application(error: BaseException, packages: frozenset[str]) -> bool:
    at = error.__traceback__
    if at is None:
        return False
    while at.tb_next is not None:
        at = at.tb_next
    code = at.tb_frame.f_code
    if code.co_code[at.tb_lasti] != _RAISE:
        return False  # A function written in C has raised it.
    return is_application(str(at.tb_frame.f_globals.get("__name__")), code.co_filename, packages)


def is_ours(module: object) -> bool:
    """Reports whether the name of a module is in this package."""
    return f"{module}.".startswith(f"{__package__}.")


def is_application(module: str, file: str, packages: frozenset[str]) -> bool:
    """Reports whether code is in one of ``packages``, or is neither installed nor part of Python."""
    if module.partition(".")[0] in packages:
        return True
    installed = not {"site-packages", "dist-packages"}.isdisjoint(file.split(os.sep))
    return not installed and not file.startswith(("<frozen ", sysconfig.get_path("stdlib") + os.sep))

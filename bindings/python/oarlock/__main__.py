"""Runs the oarlock command that is bundled with the package: ``oarlock ...`` or ``python -m oarlock ...``."""

from __future__ import annotations

import os
import signal
import sys
from typing import NoReturn


def main() -> NoReturn:
    """Replaces this process with the command, so that signals and the exit status need no forwarding."""
    command = os.path.join(os.path.dirname(os.path.abspath(__file__)), "bin", "oarlock")
    # Reset the signals that Python ignores at startup, because they would stay ignored after exec.
    for number in (signal.SIGPIPE, signal.SIGXFSZ):
        signal.signal(number, signal.SIG_DFL)
    try:
        os.execv(command, [command, *sys.argv[1:]])
    except OSError as error:
        sys.exit(
            f"oarlock: cannot run {command}: {error.strerror}; install a wheel that was built with `make wheel` or "
            "`pip install ./bindings/python`, or build the command with `make build`"
        )


if __name__ == "__main__":
    main()

"""Generates the reference of the commands from the help of the built command."""

import re
import subprocess
from collections.abc import Iterator

from markup import code, inline, prose


def generate(*words: str) -> Iterator[str]:
    """Yields the Markdown blocks of a command and its subcommands."""
    # The environment is empty, so that no default of a flag comes from the machine that builds the site.
    text = subprocess.check_output(["build/bin/oarlock", "help", *words], text=True, env={}).expandtabs(4)
    description, _, rest = text.partition("\nUsage:\n")
    usage, *sections = rest.strip("\n").split("\n\n")
    name = ["oarlock", *words]
    yield f"{'###' if len(words) > 1 else '##'} {' '.join(name)}"
    yield prose(usage, "text")
    yield prose(re.sub(r"(?m)^#+ ", "", description), "text")

    children = []
    for section in sections:
        heading, _, body = section.partition("\n")
        if heading.startswith(("Global Flags:", 'Use "')):
            continue
        if heading.startswith(("Flags:", "Examples:", "Aliases:", " ")):
            yield code("text", section)
            continue
        rows = [line.split(maxsplit=1) for line in body.splitlines()]
        children += [child for child, _ in rows]
        yield heading
        yield "\n".join(f"- [`{child}`](#{'-'.join([*name, child])}): {inline(summary)}" for child, summary in rows)
    for child in sorted(children):
        yield from generate(*words, child)

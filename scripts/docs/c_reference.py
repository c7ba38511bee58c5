"""Generates the reference of the C interface from the comments and declarations of its header."""

import re
from collections.abc import Iterator
from pathlib import Path

from markup import code, prose

HEADER = Path("bindings/c/include/oarlock.h")
COMMENT = re.compile(r"/\*.*?\*/", re.DOTALL)
DECLARED = re.compile(
    r"^(?:#define |enum | +X\(|typedef \w+ \(\*|typedef \w+ |OAR_API\w* [^(]*?)((?:oar|OAR)_\w*[^\W_])\b(?! +\**oar_\w+\()", re.MULTILINE
)
EXPORTED = re.compile(r"(OAR_API\w* )([^;]*;)")
PART = re.compile(r"/\* ==== .*\n")
# An entry begins with a comment in the first column, or after a blank line outside a struct.
ENTRY_START = re.compile(r"\n\n+(?=\S)|\n(?=/\*)")


def comment_text(comment: str) -> str:
    return prose(re.sub(r"(?m)^ \* ?", "", comment[2:-2]).strip(), "c")


def heading(names: list[str]) -> str:
    """Names an entry after its functions and types. Several constants are named after their common prefix."""
    shown = [name for name in names if name.islower() or name.endswith("_LIST")] or names
    prefixes = {"_".join(name.split("_")[:2]) for name in shown}
    if len(shown) > 2 and shown[0].isupper() and len(prefixes) == 1:
        shown = [f"{prefixes.pop()}_*"]
    return f"### {', '.join(f'`{name}`' for name in shown)} {{#{names[0]}}}"


def entry(text: str) -> Iterator[str]:
    comment = COMMENT.match(text)
    declarations = text[comment.end() if comment else 0 :].strip()
    names = list(dict.fromkeys(DECLARED.findall(declarations)))
    if names:
        yield "".join(f'<span id="{name}"></span>' for name in names[1:])
        yield heading(names)
    if comment:
        yield comment_text(comment[0])
    if declarations:
        yield code("c", EXPORTED.sub(lambda found: found[2].replace(",\n" + " " * len(found[1]), ",\n"), declarations))


def generate() -> Iterator[str]:
    """Yields the Markdown blocks of the header, in its own order."""
    text = PART.sub("", HEADER.read_text()).rpartition("#ifdef __cplusplus")[0]
    preamble, *sections = re.split(r"(?m)^/\* ---- ", text)
    yield "## General rules"
    yield comment_text(COMMENT.findall(preamble)[0])
    for section in sections:
        title, _, body = section.partition("\n")
        yield f"## {title.rstrip(' -*/')}"
        for block in ENTRY_START.split(body.strip()):
            yield from entry(block)

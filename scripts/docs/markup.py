"""Turns comments and help texts into Markdown."""

import re
import textwrap


def code(language: str, text: str) -> str:
    return f"```{language}\n{text}\n```"


def prose(text: str, language: str) -> str:
    """Converts plain text that may contain `code`, lists with hyphens, and indented examples in a language."""
    blocks = []
    for block in re.split(r"(^ *- .*(?:\n(?: |- ).*)*|^ .*(?:\n+ .*)*)", text, flags=re.MULTILINE):
        plain = textwrap.dedent(block).strip("\n")
        if block.startswith(" ") and not plain.startswith("- "):
            blocks.append(code(language, plain))
        elif plain:
            blocks.append(inline(re.sub(r"::$", ":", plain)))
    return "\n\n".join(blocks)


def inline(text: str) -> str:
    """Escapes what Markdown would interpret, and links the paths of pages, for a page in docs/reference."""

    def replace(match: re.Match[str]) -> str:
        if match["page"]:
            return f"[{match[0]}](../../{match[0]})"
        return match[0] if match["ticks"] else "\\" + match[0]

    return re.sub(r"(?s)(?P<ticks>`+).+?(?P=ticks)|(?P<page>docs/[\w/-]+\.md(#[\w-]+)?)|[\\*_<>\[#~]", replace, text)

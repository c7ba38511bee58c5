"""Writes the input of mdBook into a folder: the pages, the generated references, and the navigation.

The site has the layout of the repository, and contains everything that the index reaches by links. A linked source file
or folder becomes a page under files/, so the site needs no address of the repository.
"""

import os
import re
import shutil
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import c_reference
import command_reference
import python_reference

HOME = Path("README.md")
INDEX = Path("docs/README.md")
FILES = Path("files")
PICTURES = {".png", ".svg"}
REFERENCES: dict[Path, Callable[[], Iterator[str]]] = {
    Path("docs/reference/commands.md"): command_reference.generate,
    Path("docs/reference/c.md"): c_reference.generate,
    Path("docs/reference/python.md"): python_reference.generate,
}
# In the site, the generated text replaces this line and what follows it.
MARKER = "<!-- make docs replaces the rest of this page. -->"
LINK = re.compile(r"\[([^]]+)\]\(([^#)]+)")
CODE_OR_LINK = re.compile(r"(?P<ticks>`+).+?(?P=ticks)|(?<=\]\()(?P<path>[^\s:#()]+)(?=[#)])", re.DOTALL)


def resolve(page: Path, link: str) -> Path:
    target = Path(os.path.normpath(page.parent / link))
    return target / "README.md" if (target / "README.md").exists() else target


def place(source: Path) -> Path:
    """Returns the path in the book of a file or folder of the repository."""
    return source if source.suffix in {".md", *PICTURES} else FILES / f"{source}.md"


def relink(page: Path, text: str, sources: list[Path]) -> str:
    """Points the links of a page to their places in the book, and appends new targets to sources."""

    def replace(match: re.Match[str]) -> str:
        if not match["path"]:
            return match[0]
        target = resolve(page, match["path"])
        if not target.exists() or target.is_absolute() or ".." in target.parts:
            return match[0]  # This is indented code, or a broken link that check.py reports.
        if target not in sources:
            sources.append(target)
        return os.path.relpath(place(target), page.parent)

    return CODE_OR_LINK.sub(replace, text)


def read_page(page: Path) -> str:
    text = page.read_text()
    if page in REFERENCES:
        return text.partition(MARKER)[0] + "\n\n".join(REFERENCES[page]()) + "\n"
    return text


def listing(source: Path) -> str:
    """Returns a page that shows a file, or all files of a folder."""

    def code(file: Path) -> str:
        return f"`````{file.suffix[1:]}\n{file.read_text().rstrip()}\n`````\n"

    if source.is_file():
        return f"# `{source}`\n\n{code(source)}"
    files = [file for file in sorted(source.rglob("*")) if file.is_file() and b"\0" not in file.read_bytes()]
    return f"# `{source}`\n" + "".join(f"\n## `{file.relative_to(source)}`\n\n{code(file)}" for file in files)


def title(page: Path) -> str:
    return page.read_text().partition("\n")[0].lstrip("# ")


def navigation(sources: list[Path]) -> str:
    """Returns SUMMARY.md: the sections of the index, and then whatever the index does not list."""
    lines = [f"[oarlock]({HOME})", f"[All pages]({INDEX})", ""]
    listed = {HOME, INDEX}

    def add(depth: int, name: str, source: Path) -> None:
        if source in sources and source not in listed:
            listed.add(source)
            lines.append(f"{'  ' * depth}- [{name}]({place(source)})")

    for section in INDEX.read_text().split("\n## ")[1:]:
        lines.append(f"- [{section.splitlines()[0]}]()")
        for name, link in LINK.findall(section):
            page = resolve(INDEX, link)
            add(1, name[0].upper() + name[1:], page)
            if page.name == "README.md" and page.exists():  # It is the index of the pages in its folder.
                for inner_name, inner_link in LINK.findall(page.read_text()):
                    if "/" not in inner_link and inner_link.endswith(".md"):
                        add(2, inner_name, page.parent / inner_link)
    lines.append("- [Other pages]()")
    for source in sorted(sources):
        if source.suffix == ".md":
            add(1, title(source), source)
    lines.append("- [Source files]()")
    for source in sorted(sources):
        if source.suffix not in PICTURES:
            add(1, str(source), source)
    return "\n".join(lines) + "\n"


def write(book: Path) -> None:
    sources = [HOME, INDEX]
    for source in sources:  # relink extends the list.
        copy = book / "src" / place(source)
        copy.parent.mkdir(parents=True, exist_ok=True)
        if source.suffix in PICTURES:
            shutil.copyfile(source, copy)
        elif source.suffix == ".md":
            copy.write_text(relink(source, read_page(source), sources))
        else:
            copy.write_text(listing(source))
    (book / "src/SUMMARY.md").write_text(navigation(sources))
    for name in ("book.toml", "site.css"):
        shutil.copyfile(Path(__file__).with_name(name), book / name)


if __name__ == "__main__":
    write(Path(sys.argv[1]))

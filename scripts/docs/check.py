"""Checks a built site: its links work, it loads nothing from other hosts, and every public name has an entry."""

import os
import re
import sys
from collections.abc import Iterator
from html.parser import HTMLParser
from pathlib import Path
from typing import Optional
from urllib.parse import unquote, urlsplit

import public_names


class Page(HTMLParser):
    """The anchors and links of an HTML file or a style sheet."""

    def __init__(self, file: Path) -> None:
        super().__init__()
        self.anchors: set[Optional[str]] = set()
        self.links: set[tuple[str, str]] = set()  # Each has a tag and an address.
        if file.suffix == ".html":
            self.feed(file.read_text())
        elif file.suffix == ".css":
            self.links = {("style", address) for address in re.findall(r"""url\(['"]?([^'")]+)""", file.read_text())}

    def handle_starttag(self, tag: str, attrs: list[tuple[str, Optional[str]]]) -> None:
        self.anchors.add(dict(attrs).get("id"))
        self.links.update((tag, value) for key, value in attrs if key in ("href", "src") and value)


def problems(site: Path, names: dict[str, set[str]]) -> Iterator[str]:
    pages = {str(file.relative_to(site)): Page(file) for file in sorted(site.rglob("*")) if file.is_file()}
    for path, page in pages.items():
        for tag, address in sorted(page.links):
            url = urlsplit(address)
            target = os.path.normpath(Path(path).parent / unquote(url.path)) if url.path else path
            if url.scheme or url.netloc:
                if tag != "a" and url.scheme != "data":
                    yield f"{path}: loads from another host: {address}"
            elif target not in pages:
                yield f"{path}: broken link: {address}"
            elif url.fragment and unquote(url.fragment) not in pages[target].anchors:
                yield f"{path}: no such anchor: {address}"
    for path, expected in names.items():
        for name in sorted(expected - pages[path].anchors):
            yield f"{path}: no entry for {name}"


if __name__ == "__main__":
    sys.exit("\n".join(problems(Path(sys.argv[1]), public_names.by_page())) or 0)

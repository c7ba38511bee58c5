"""Damages a copy of the built site, and expects check.py to report exactly that damage."""

import shutil
import subprocess
import sys
from pathlib import Path

ENTRIES = {
    "commands": ["oarlock-member-add"],
    "c": ["oar_propose", "oar_entry", "OAR_FOREVER", "OAR_ERR_BUSY"],
    "python": ["oarlock.serve", "oarlock.aio.Client.propose", "oarlock.Error.cause", "oarlock.Role.LEADER"],
}
LINKS = {
    '<a href="gone.html">': "broken link: gone.html",
    '<img src="gone.svg">': "broken link: gone.svg",
    '<a href="../site/index.html">': "broken link: ../site/index.html",
    '<a href="#gone">': "no such anchor: #gone",
    '<a href="docs/README.html#gone">': "no such anchor: docs/README.html#gone",
    '<img src="//example.invalid/a.png">': "loads from another host: //example.invalid/a.png",
}


def test_the_check_finds_broken_links_and_missing_entries(tmp_path: Path) -> None:
    site = shutil.copytree("build/site", tmp_path / "site")
    (site / "new.html").write_text("".join(LINKS))
    expected = [f"new.html: {problem}" for problem in LINKS.values()]
    for reference, names in ENTRIES.items():
        path = f"docs/reference/{reference}.html"
        text = (site / path).read_text()
        for name in names:
            text = text.replace(f'id="{name}"', "").replace(f'href="#{name}"', "")
            expected.append(f"{path}: no entry for {name}")
        (site / path).write_text(text)

    result = subprocess.run([sys.executable, "scripts/docs/check.py", site], capture_output=True, text=True)

    assert result.returncode == 1
    assert sorted(result.stderr.splitlines()) == sorted(expected)

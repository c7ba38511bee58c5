"""add_flags reads the command lines of the manual."""

from __future__ import annotations

import argparse
import itertools

import pytest

import oarlock


def parse(arguments: list[str], members: str = "") -> dict[str, object]:
    parser = argparse.ArgumentParser()
    oarlock.add_flags(parser, members)
    return vars(parser.parse_args(arguments))


def test_each_flag_replaces_its_default_in_any_order() -> None:
    defaults = {"id": 2, "members": {2: "a:1"}, "data": "data/2", "settings": None}
    flags = [
        (["--members", "2@b:1,3@c:1"], {"members": {2: "b:1", 3: "c:1"}}),
        (["--data", "copy"], {"data": "copy"}),
        (["--settings", "settings.toml"], {"settings": "settings.toml"}),
    ]
    for count in range(len(flags) + 1):
        for chosen in itertools.permutations(flags, count):
            expected = defaults | {name: value for _, values in chosen for name, value in values.items()}
            for position in range(count + 1):
                words = [arguments for arguments, _ in chosen]
                words.insert(position, ["2"])
                assert parse(list(itertools.chain(*words)), "2@a:1") == expected


def test_an_empty_variable_does_not_choose_the_default_directory() -> None:
    assert parse(["--data", "", "1"], "1@a:1")["data"] == ""


@pytest.mark.parametrize(
    ("arguments", "message"),
    [(["1"], "required: --members"), (["--members", "1@a:1"], "required: id"), (["1", "--members", "a:1"], '"a:1" is not ID@HOST:PORT')],
)
def test_a_wrong_command_line_names_its_fault(arguments: list[str], message: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        parse(arguments)
    assert message in capsys.readouterr().err

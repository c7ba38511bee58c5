"""parse_members reads the notation of Go's ParseMembers, and every start accepts its result."""

from __future__ import annotations

import random
import re

import pytest
from conftest import SEED, TIMEOUT, Counter, free_ports

import oarlock

IDS = ["1", "2", "3", "03", "40", str(2**32), str(2**63), str(2**64 - 1)]
ADDRESSES = ["a:1", "10.0.0.7:7101", "[::1]:65535", "bücher.example:80", "a@b:1", "h" * 200 + ":1"]
SEPARATORS = [",", " ", ", ", "\n", "\r\n", "\t", ",,", "\N{NO-BREAK SPACE}"]
BAD_IDS = ["", "0", "-1", "+1", "1_0", "0x1", "\N{ARABIC-INDIC DIGIT ONE}", str(2**64)]
BAD_ADDRESSES = ["", "a", ":1", "a:0", "a:65536", "0.0.0.0:1", "::1:1", "a/b:1", "h" * 2000 + ":1"]


@pytest.mark.seeded
def test_a_random_list_gives_its_members_in_order_or_names_its_fault():
    rng = random.Random(SEED)
    for _ in range(2000):
        pairs = [(rng.choice(IDS), rng.choice(ADDRESSES)) for _ in range(rng.randint(1, 5))]
        expected = {int(server): address for server, address in pairs}
        fault = "is listed twice" if len(expected) < len(pairs) else None
        if rng.random() < 0.3:
            server = rng.choice(BAD_IDS)
            bad, fault = rng.choice([((server, "a:1"), f'"{server}@a:1"'), (("9", rng.choice(BAD_ADDRESSES)), "member 9: ")])
            pairs.insert(rng.randint(0, len(pairs)), bad)
        before, after = rng.choices(["", "", *SEPARATORS], k=2)
        text = before + rng.choice(SEPARATORS).join(map("@".join, pairs)) + after
        if fault in (None, "is listed twice") and not all(part.strip() for part in text.split(",")):
            fault = "lacks a member before or after a comma"
        if fault is None:
            assert list(oarlock.parse_members(text).items()) == list(expected.items())
        else:
            with pytest.raises(oarlock.ConfigError, match=re.escape(fault)):
                oarlock.parse_members(text)


@pytest.mark.parametrize("text", ["", " ,\n", "a:1", "1@a:1\0,2@b:1"])
def test_a_text_that_is_not_a_list_raises_a_value_error(text):
    with pytest.raises(ValueError, match=r"ID@HOST:PORT|zero byte"):
        oarlock.parse_members(text)


def test_the_result_creates_restarts_and_reaches_a_cluster(tmp_path):
    members = oarlock.parse_members(f"7@127.0.0.1:{free_ports(1)}")
    with oarlock.Node(oarlock.NodeOptions(tmp_path, "shop", members[7]), 7, Counter()).create(members) as node:
        assert node.propose(b"1", TIMEOUT) == b"1"
    options = oarlock.NodeOptions(tmp_path, "shop", members=members)
    with oarlock.Node(options, 7, Counter()), oarlock.Client(servers=members.values()) as client:
        assert client.propose(b"1", TIMEOUT) == b"2"

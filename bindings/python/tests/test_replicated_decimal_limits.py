"""A new call has limits for a Decimal, and an entry of a log has none."""

from __future__ import annotations

from dataclasses import dataclass
from decimal import Decimal
from typing import Any, Optional, Union

import pytest
from one_replica import OneReplica

import oarlock
from oarlock._msgpack import unpack


@dataclass
class Line:
    price: Decimal


def till(hint: Any) -> Any:
    def pay(self: Any, amount: Any) -> None:
        self.last = repr(amount)

    def quote(self: Any, amount: Any, line: Optional[Line] = None) -> str:
        return repr(amount)

    pay.__annotations__, quote.__annotations__ = {"amount": hint, "return": None}, {"amount": hint, "line": Optional[Line], "return": str}
    members = {"__annotations__": {"last": str}, "last": "", "pay": oarlock.command(pay), "quote": oarlock.query(quote)}
    return oarlock.replicated(dataclass(type("Till", (), members)))


SHAPES: list[tuple[Any, Any]] = [
    (Decimal, lambda d: d), (Optional[Decimal], lambda d: d), (list[Line], lambda d: [Line(d)]), (dict[Decimal, int], lambda d: {d: 1}),
    (Union[Decimal, Line], lambda d: d), (object, lambda d: [d]), (object, Line),
]  # fmt: skip
WITHIN = ["1.50", "9E+10000", "-1E-10000", "1" * 50_000, "Infinity"]
BEYOND = ["9E+10001", "-1E-10001", "9E+999990", "1" * 50_001]


@pytest.mark.parametrize("rules", ["level 3", "legacy"])
@pytest.mark.parametrize(("hint", "wrap"), SHAPES)
def test_only_a_new_call_is_refused_for_a_huge_decimal(rules: str, hint: Any, wrap: Any) -> None:
    client = OneReplica(till(hint), rules)
    with client.connect() as proxy:
        for text in WITHIN + BEYOND:
            value = wrap(Decimal(text))
            if text in WITHIN:
                proxy.pay(value)
                assert client.replica.state.last == proxy.quote(value) == repr(value)
                continue
            for method in proxy.pay, proxy.quote:
                with pytest.raises(OverflowError, match="Decimal"):
                    method(value)
            command = client.replica.model.methods["pay"].encode_call((value,), {})
            assert unpack(client.replica.apply(oarlock.Entry(1, 1, 0, command)))[0] == ""
            assert client.replica.state.last == repr(value)

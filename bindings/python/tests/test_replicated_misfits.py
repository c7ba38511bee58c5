"""A new annotation that contradicts a stored scalar is reported, and does not hold up its release."""

from __future__ import annotations

from decimal import Decimal
from typing import Any, Optional, Union

import pytest
from one_replica import OneReplica, holder, start, upgraded

import oarlock


def test_a_wrong_annotation_is_reported_at_the_start_and_a_union_corrects_it() -> None:
    client = OneReplica(holder(dict, {"ada": "N1"}))
    with pytest.warns(RuntimeWarning, match="type str where this program declares int"), upgraded(client, holder(dict[str, int], {})):
        assert "Holder.value holds" in client.replica._inspection()["notes"][0]
    client.snapshot()
    assert not client.replica._inspection()["schema_blocker"]
    client.replica.change_schema(client.replica.schema())
    with pytest.raises(RuntimeError, match="a union of both"):
        start(oarlock.Replica(holder(dict[str, str], {})), client.replica.schema())
    with upgraded(client, holder(dict[str, Union[int, str]], {})) as proxy:
        client.replica.change_schema(client.replica.schema())
        client.restart()
        assert proxy.get() == {"ada": "N1"}


@pytest.mark.parametrize(
    ("hint", "right", "wrong"),
    [(Decimal, 1, "1"), (float, 1, b""), (Optional[int], None, 0.5), (tuple[int, str], (1, "a"), (1, 2)), (list[int], [True], "a")],
)
def test_a_snapshot_notes_a_misfit_for_as_long_as_it_is_stored(hint: Any, right: Any, wrong: Any) -> None:
    client = OneReplica(holder(list, [right]))
    with upgraded(client, holder(list[hint], [])):
        client.replica.state.value.append(wrong)
        with pytest.warns(RuntimeWarning, match="correct the annotation"):
            client.snapshot()
        client.replica.state.value.pop()
        client.snapshot()
        assert not client.replica._inspection()["notes"]

"""An application for test_mypy_plugin.py. A comment names the error that mypy must report with the plug-in."""

from __future__ import annotations

import asyncio
from typing import Any, Optional, Union

from test_typed import Leases, Office, Prices, Stock
from typing_extensions import assert_type

import oarlock
import oarlock.aio
from oarlock.collections import Dict, List, Queue, Set


async def calls() -> None:
    async with oarlock.aio.connect(Stock, "cluster.toml") as stock:
        await stock.add("bolt", count=await stock.count("nut"))
        await asyncio.gather(stock.add("bolt"), asyncio.create_task(oarlock.using(stock, timeout=1).add("nut")))
        await stock.ad("bolt")  # error: attr-defined
        await stock.add(3)  # error: arg-type
        await stock.add("bolt", number=3)  # error: call-arg
        stock.add("bolt")  # error: unused-coroutine
        print(stock.count("bolt") + 1)  # error: operator
        (await stock.count("bolt")).upper()  # error: attr-defined
        await stock.describe()  # error: attr-defined
        print(stock.items)  # error: attr-defined
        print(await stock.total + 1)
        print(stock.total + 1)  # error: operator
        await stock["bolt"]  # error: attr-defined
        await annotated(stock)
    async with oarlock.aio.serve(config="cluster.toml", kind=Office, server_id=1) as office:
        await office.jobs.take()  # error: attr-defined
        await annotated(office)  # error: arg-type
        async with office.locks.hold("door") as token:
            await office.jobs.put(token)
        office.locks.hold(1)  # error: arg-type
        await oarlock.aio.node_of(office).wait_ready()


async def annotated(stock: oarlock.aio.Proxy[Stock], other: Optional[oarlock.aio.Proxy[Office]] = None) -> None:
    await stock.orders.put("bolt")
    await stock.orders.put(1)  # error: arg-type
    await stock.prices.setitem("bolt", "1")  # error: assignment
    (await stock.prices["bolt"]).upper()  # error: attr-defined
    await stock.prices[1]  # error: index
    print(await stock.prices.len() + await stock.orders.qsize(), await stock.prices.contains("bolt"), list(await stock.prices.items()))
    async for name in stock.prices:
        name.upper()
        name.bit_length()  # error: attr-defined
    if other is not None:
        await other.jobs.put(await other.jobs.get(timeout=1))


async def shards(client: oarlock.aio.Client, unknown: Any, kind: type) -> None:
    async with oarlock.aio.connect(Stock, await client.shards("stock")) as stock:
        print(sum([await shard.count("bolt") for shard in stock]))
        await stock["bolt"].ad("bolt")  # error: attr-defined
    async with oarlock.aio.connect(Stock, unknown) as either, oarlock.aio.connect(kind, client) as anything:
        await either["bolt"].add("bolt")
        await anything.add("bolt")


async def collections(client: oarlock.aio.Client) -> None:
    async with oarlock.aio.connect(Dict, client) as anything, oarlock.aio.connect(Set, client) as names:
        await anything.setitem("a", await anything.get("b") + 1)
        await anything.update(a=[1], b="2")
        await names.remove("a")
        print(await names.or_({"a"}), await names.issubset("ab"), await anything.keys())
    async with oarlock.aio.connect(List[int], client) as numbers:
        print(await numbers[0] + len(await numbers[1:]))
        await numbers.append("1")  # error: arg-type


async def watches(client: oarlock.aio.Client) -> None:
    async with oarlock.aio.connect(Prices, client) as shop:
        shop.prices_from(1)  # error: arg-type
        async for batch in shop.prices_from("a"):
            batch.rows[0].row.upper()  # error: attr-defined


async def timers(client: oarlock.aio.Client) -> None:
    async with oarlock.aio.connect(Leases, client) as leases:
        (await leases.renew("job")).upper()  # error: attr-defined
        leases.timers.stop("job")  # error: attr-defined


def without_a_cluster(jobs: Queue[str], anything: List, position: Union[int, slice]) -> None:
    assert_type(jobs.get(), str)
    assert_type(anything[0], Any)
    anything[position] = anything[position]
    Dict({"a": 1})["b"] = "2"

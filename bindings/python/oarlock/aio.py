"""A client for asyncio programs::

    import oarlock.aio

    async with oarlock.aio.Client("cluster.toml") as client:
        await client.propose(b"1", timeout=10)

It provides the methods of ``oarlock.Client`` as coroutines. ``oarlock.aio.Node`` does the same for ``oarlock.Node``.
"""

from ._aio_client import Client, Node
from ._aio_feed import Feed
from ._aio_proxy import connect, node_of, serve
from ._backup import BackupInfo
from ._consistency import Consistency
from ._errors import Closed, Error, TimeoutError, UnknownOutcome, UsageError
from ._members import Change, Member, Membership, MembershipPlan, Profile
from ._operate import CheckResult, UpgradeAction, UpgradeStatus
from ._proxy import Proxy
from ._server import Leadership, Server
from ._shards import Shards, ShardSetInfo

__all__ = [
    "Client", "Feed", "Node", "Proxy", "connect", "node_of", "serve",
    # These are the same as in oarlock. Programs may import them from either module.
    "BackupInfo", "Change", "CheckResult", "Closed", "Consistency", "Error", "Leadership", "Member", "Membership",
    "MembershipPlan", "Profile", "Server", "ShardSetInfo", "Shards", "TimeoutError", "UnknownOutcome", "UpgradeAction",
    "UpgradeStatus", "UsageError",
]  # fmt: skip

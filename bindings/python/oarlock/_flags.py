"""The command line of a server."""

from __future__ import annotations

import argparse

from ._config import parse_members


class _StoreID(argparse.Action):
    """Also sets the default of ``--data``, which depends on the id. A later ``--data`` replaces it."""

    def __call__(self, _parser: argparse.ArgumentParser, namespace: argparse.Namespace, values: object, _option: object = None) -> None:
        namespace.id = values
        if namespace.data is None:
            namespace.data = f"data/{values}"


def _members(text: str) -> dict[int, str]:
    try:
        return parse_members(text)
    except ValueError as error:  # argparse would drop its message.
        raise argparse.ArgumentTypeError(str(error)) from error


def add_flags(parser: argparse.ArgumentParser, members: str = "") -> None:
    """Adds the four arguments of a server, which the manual's procedures assume: the positional ``id``, ``--members``,
    ``--data`` (default ``data/ID``) and ``--settings``. Pass on all four::

        oarlock.add_flags(parser)
        args = parser.parse_args()
        options = oarlock.NodeOptions(args.data, cluster="shop", members=args.members, settings_file=args.settings)
        with oarlock.serve(Stock, options, args.id) as stock:
            ...

    ``members`` is the default list, as for ``parse_members``. Without it, ``--members`` is required.

    Parsing loads the library, so a program that forks workers must parse after the fork."""
    parser.add_argument("id", type=int, action=_StoreID, help="this server's id")
    parser.add_argument("--members", type=_members, default=members or None, required=not members, help="all servers, as ID@HOST:PORT,...")
    parser.add_argument("--data", help="this server's data directory (default: data/ID)")
    parser.add_argument("--settings", help="the operator's file, for TLS, metrics, a restore and more")

"""`aioraft serve` and its arguments."""

from __future__ import annotations

import argparse
import os
import sys

from aioraft._binding._cluster._env_names import check_names

from .._command import CommandError, ExitStatus, Subcommand, require_modules
from .._parser import node_id
from ._settings import VARIABLE_PREFIX, example, lists_members_or_seeds


def _add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--config", metavar="FILE", help="the settings file, in TOML; --example prints one")
    which = parser.add_mutually_exclusive_group()
    which.add_argument("--id", metavar="ID", type=node_id, help="this node's member ID in the settings file")
    which.add_argument("--name", metavar="NAME", help="this node's name, if nodes are assigned IDs by name (seeds)")
    parser.add_argument("--objects", metavar="MODULE:NAME", help="a dict of an application's objects, for its clients")
    parser.add_argument("--example", action="store_true", help="print an example file that explains all settings")


def _run(arguments: argparse.Namespace) -> ExitStatus:

    if arguments.example:
        sys.stdout.write(example())
        return ExitStatus.OK
    if (
        arguments.config is None
        and arguments.id is None
        and not lists_members_or_seeds(os.environ)
        and not any(it.startswith(VARIABLE_PREFIX) for it in os.environ)
    ):
        check_names(os.environ, is_strict=False)  # a misspelled variable may be why there are no members or seeds
        raise CommandError("add --id 1, and start 2 and 3 in separate terminals; or add a --config", ExitStatus.USAGE)
    require_modules("aiohttp")
    from ._node import run  # it imports aiohttp and msgspec

    run(arguments.config, id=arguments.id, name=arguments.name, imported=arguments.objects)
    return ExitStatus.OK


_SERVE = Subcommand(
    name="serve",
    summary="run a node with keys, counters, queues and a dashboard",
    description="""\
Runs a ready-to-use node that serves keys, counters, queues, lists and sets over HTTP. Python clients
(`aioraft.connect`) also get locks, elections and timers. Without --config, the node is part of a local three-node
cluster for evaluation:

  aioraft serve --id 1      and 2 and 3, in separate terminals
  curl -X PUT --data blue http://127.0.0.1:8001/keys/colour
  curl http://127.0.0.1:8003/keys/colour

Environment variables such as AIORAFT_SERVE_HTTP_TOKEN override the file. SIGTERM and Ctrl-C shut the node down
gracefully: a leader first transfers leadership.
""",
    add_arguments=_add_arguments,
    run=_run,
)

COMMANDS = (_SERVE,)

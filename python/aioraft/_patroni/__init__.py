"""`aioraft-patroni` and the like: Patroni's own commands, using aioraft where their configuration says `raft:`.

docs/advanced/patroni.md says how to use them. Patroni imports the module `patroni.dcs.raft`; these commands replace it
by this package's module `raft`. This machine's node runs in a process of its own.

| module | job |
|---|---|
| `raft` | Patroni's configuration store, as a client of the Raft cluster |
| `_node` | the node's program, settings and replicated keys, and the code that restarts its process |
| `_password` | derives certificates from the password in the configuration's section `raft:` |
"""

from __future__ import annotations

import importlib
import sys
from typing import Any

__all__ = ["patroni", "patroni_raft_controller", "patronictl"]


def patroni() -> Any:
    program = _import_patched("patroni.__main__")
    if not hasattr(program, "patroni_main"):
        sys.exit("this version of Patroni starts in a way that aioraft does not support: upgrade aioraft")
    program.own_patroni_main, program.patroni_main = program.patroni_main, _patroni_main
    return program.main()


def _patroni_main(configfile: str) -> None:
    """Replaces Patroni's `patroni_main`. As process 1, Patroni runs that in a child of `multiprocessing`. Unless the
    child is forked, it imports everything again, and would get Patroni's own store.
    """
    program = _import_patched("patroni.__main__")
    getattr(program, "own_patroni_main", program.patroni_main)(configfile)


def patronictl() -> Any:
    return _import_patched("patroni.ctl").ctl()


def patroni_raft_controller() -> None:
    """Run a node of the Raft cluster without PostgreSQL: a third voter for two machines with PostgreSQL."""
    daemon = _import_patched("patroni.daemon")
    options = daemon.get_base_arg_parser().parse_args()
    daemon.abstract_main(importlib.import_module(".raft", __package__).Controller, options.configfile)


def _import_patched(name: str) -> Any:
    """Import a module of Patroni, and replace Patroni's own store for the section `raft:` by this package's."""
    if sys.platform == "win32":
        sys.exit("aioraft does not run Patroni on Windows: use Linux, for example in WSL 2 or a container")
    try:
        module = importlib.import_module(name)
    except ModuleNotFoundError as error:
        sys.exit(f"{error}: pip install 'aioraft[patroni]' installs the missing packages")
    sys.modules["patroni.dcs.raft"] = importlib.import_module(".raft", __package__)
    return module

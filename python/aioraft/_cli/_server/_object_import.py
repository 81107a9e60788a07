"""Imports the objects of an application, for `aioraft serve --objects`."""

from __future__ import annotations

import importlib
import os
import sys
from collections.abc import Container

import aioraft
from aioraft._binding._cluster._workers._environment import CONNECT, own_variables
from aioraft._binding._cluster._workers._socket import NOWHERE
from aioraft.objects import Replicated
from aioraft.objects._replica._object_factory import ObjectFactory

from .._command import CommandError, ExitStatus


def import_objects(reference: str, taken: Container[str]) -> dict[str, Replicated]:
    """Return new objects like those at "module:NAME", which may belong to a client. Raises CommandError."""
    module, _, attribute = reference.partition(":")
    if not module or not attribute:
        raise CommandError(f"--objects {reference}: it must be MODULE:NAME, such as app:OBJECTS", ExitStatus.USAGE)
    sys.path.insert(0, os.getcwd())
    variables = own_variables()
    for variable in variables:
        del os.environ[variable]
    os.environ[CONNECT] = NOWHERE  # the module's `Node.from_env` must not start a node beside this one
    try:
        objects = ObjectFactory(getattr(importlib.import_module(module), attribute)).make()
    except (ImportError, AttributeError, aioraft.RaftError) as error:
        raise CommandError(f"--objects {reference} cannot be loaded: {error}", ExitStatus.USAGE) from error
    finally:
        del os.environ[CONNECT]
        os.environ.update(variables)
    for name in objects:
        if name in taken:
            raise CommandError(
                f"--objects {reference}: the node already has an object {name!r}: rename one of them", ExitStatus.USAGE
            )
    return objects

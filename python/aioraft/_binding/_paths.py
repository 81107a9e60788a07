"""`expand_path`: reads a path that was written for a shell, but has not passed through one."""

from __future__ import annotations

import os
import re
from typing import Final

from ._errors import ConfigError, safe_repr
from ._usage_warnings import warn_of_usage

SUBSTITUTION: Final = re.compile(r"\$(\{((?!\$\{)[^}])*\}|\(((?!\$\()[^)])*\)|[A-Za-z_]\w*)|`[^`]+`")
"""What a shell would have replaced. Of nested substitutions this finds the innermost, so that many unclosed ones do not
take quadratic time."""


def expand_path(what: str, path: str) -> str:
    """Return `path` with the home directory in place of a leading `~`. `what` names the setting in messages.

    A path that exists as it is written is returned unchanged: earlier releases took every path literally, so a node's
    data may be there. Otherwise raises `ConfigError` for an unknown home directory, and for a substitution such as
    `$NAME`. That is not expanded, because a variable that is unset or different at the next start would give the node
    an empty directory.
    """
    expanded = os.path.expanduser(path)
    if os.path.lexists(path):
        if expanded != path:
            warn_of_usage(
                f"{what} = {safe_repr(path)} exists as {os.path.abspath(path)}, so that is used: move it to {expanded} "
                "while nothing uses it",
                UserWarning,
            )
        return path
    if expanded == path and (path == "~" or (path.startswith("~") and os.path.dirname(path))):
        raise ConfigError(f"{what} = {safe_repr(path)}: that home directory is unknown, so write the plain path")
    if found := SUBSTITUTION.search(expanded, _existing_length(expanded)):
        raise ConfigError(
            f"{what} has {safe_repr(found[0])}, which was not expanded by a shell: write the plain path, or create it "
            "first if that is its name"
        )
    return expanded


def _existing_length(path: str) -> int:
    """Return the length of the directories at the beginning of `path` that exist."""
    length = 0
    for separator in re.finditer(r"[/\\]", path):
        if not os.path.isdir(path[: separator.end()]):
            break
        length = separator.end()
    return length

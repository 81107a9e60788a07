"""`Token`: the secret of the admin application or of `aioraft serve`.

It is sent in a header that no browser adds by itself, and is not accepted in a cookie. So a page of another site, open
in the same browser, cannot use it.
"""

from __future__ import annotations

import hmac
import logging
import re
from collections.abc import Mapping
from typing import Final

from .._binding._errors import ConfigError

_LENGTH_MIN: Final = 16

_PLACEHOLDER: Final = re.compile(
    r"""
      \$\{.*\} | \$\(.*\) | `.*`          # a shell's substitutions
    | \$[A-Z_][A-Z0-9_]* | \$[a-z_]+ | \$env:\w+ | %[A-Z_][A-Z0-9_]*%
    | \{\{.*\}\} | <[\w -]+>              # templates
    |                                     # only quotes
    """,
    re.VERBOSE | re.DOTALL,
)
_EMBEDDED_VARIABLE: Final = re.compile(r"\$\{[A-Z_]{3}[A-Z0-9_]*\}")
"""A variable inside a longer text. It is narrow enough that a random secret practically never contains it."""

_log: Final = logging.getLogger("aioraft.web")


class Token:
    """A bearer token. A placeholder, such as a variable that no shell has expanded, is public, so it matches nothing.

    That is no reason to refuse the start: all members usually have the same token, and would lose their quorum.
    """

    def __init__(self, text: str) -> None:
        # Files and secrets often end with a newline, which no client can send.
        self.text = text.strip()
        # `docker run --env-file` keeps quotes, and a client's shell removes them. So both forms are accepted.
        self._unquoted = self.text
        if len(self.text) >= 2 and self.text[0] in "'\"" and self.text[-1] == self.text[0]:
            self._unquoted = self.text[1:-1].strip()
        self.is_placeholder = bool(_PLACEHOLDER.fullmatch(self._unquoted) or _EMBEDDED_VARIABLE.search(self._unquoted))

    def matches(self, headers: Mapping[str, str]) -> bool:
        """Whether a request with these headers has the token. The comparison takes constant time."""
        kind, _, given = headers.get("authorization", "").partition(" ")
        if self.is_placeholder or kind.lower() != "bearer":
            return False
        return any(hmac.compare_digest(_encoded(given.strip()), _encoded(it)) for it in (self.text, self._unquoted))

    @property
    def refusal(self) -> str:
        """What the sender of a request without the token must do."""
        if self.is_placeholder:
            return "no token is accepted, because the server's is a placeholder: its operator must set a real secret"
        return "send the token in the header 'Authorization: Bearer TOKEN'"

    def log_if_placeholder(self, setting: str) -> None:
        """Say why every request is refused. The message omits the text, which may contain a part of a real secret."""
        if self.is_placeholder:
            _log.error(
                "%s is a placeholder, such as empty quotes or a variable that no shell has expanded, so every request "
                "that needs it is refused: set it to the secret itself",
                setting,
            )


def check_token(text: str | None) -> Token | None:
    """Return the token of an admin application. Raises `ConfigError` if it is short enough to be guessed."""
    if text is None:
        return None
    if not isinstance(text, str):
        raise ConfigError("token must be a string, for example from secrets.token_urlsafe()")
    token = Token(text)
    if not token.text or (len(token.text) < _LENGTH_MIN and not token.is_placeholder):
        raise ConfigError(
            f"the token has {len(token.text)} characters: it must have {_LENGTH_MIN} or more, for example from "
            "secrets.token_urlsafe()"
        )
    token.log_if_placeholder("the token of the admin application")
    return token


def _encoded(text: str) -> bytes:
    return text.encode("utf-8", "surrogateescape")

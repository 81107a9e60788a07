"""The settings of `aioraft serve`, from a file and from the environment. `_example.toml` explains them."""

from __future__ import annotations

import dataclasses
import difflib
import pathlib
import re
import tomllib
from collections.abc import Iterable, Mapping
from typing import Any, Final, Literal, cast

import aioraft
from aioraft._binding._cluster._env_names import (
    ALL_SECTIONS,
    SECTIONS,
    VARIABLE_PREFIX,
    lists_members_or_seeds,
)
from aioraft._binding._cluster._env_settings import (
    complete_sections,
    make_config,
    naming_config_variable,
    node_arguments,
    parse_environment,
)
from aioraft._binding._config import is_loopback, parse_address
from aioraft._binding._errors import safe_repr

from .._data._object_kinds import KINDS

__all__ = [
    "KEYS",
    "OBJECTS",
    "SECTIONS",
    "VARIABLE_PREFIX",
    "Http",
    "Logging",
    "ServeSettings",
    "example",
    "lists_members_or_seeds",
    "read_sections",
    "read_settings",
    "with_toml_names",
]


KEYS: Final = "keys"
"""The name of the dictionary that every node of `aioraft serve` has: `Dict[str].on(client, "keys")`."""

OBJECTS: Final = tuple(name for name, kind in KINDS.items() if kind.served_with is not None)
"""The classes of `aioraft.objects` that the section `objects` may name."""


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Http:
    """The section `http`. Raises `ConfigError`."""

    listen: str = "127.0.0.1:8000"
    """The address for keys, health checks, metrics and the dashboard."""
    url: str | None = None
    """This node's URL for browsers. The dashboard reads from every node that has one."""
    token: str | None = dataclasses.field(default=None, repr=False)
    """The bearer token for keys, objects and the dashboard. Without one, every request is accepted."""
    insecure: bool = False
    """Accepts other machines without a token, for example behind a proxy."""

    def __post_init__(self) -> None:
        from aioraft._web._cors import origin  # `aioraft --help` does not need it

        parse_address("http.listen", self.listen, least_port=0)
        if self.url is not None and not (isinstance(self.url, str) and origin(self.url)):
            raise aioraft.ConfigError(
                f'http.url = {safe_repr(self.url)}: it must be a URL such as "https://node-1.example"'
            )
        if self.token is not None and not (isinstance(self.token, str) and self.token.isascii() and self.token.strip()):
            raise aioraft.ConfigError("http.token must be an ASCII string: a long one that cannot be guessed")
        if not isinstance(self.insecure, bool):
            raise aioraft.ConfigError(f"http.insecure = {safe_repr(self.insecure)}: it must be true or false")
        if not (self.insecure or self.token or self.is_local):
            raise aioraft.ConfigError(
                f"http.listen = {self.listen!r}: other machines could read and change the keys there: listen on "
                "127.0.0.1, set http.token, or http.insecure = true if the network itself is trusted"
            )

    @property
    def is_local(self) -> bool:
        """Whether only this machine can connect."""
        host, _ = parse_address("http.listen", self.listen, least_port=0)
        return host == "localhost" or is_loopback(host)


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Logging:
    """The section `log`. Raises `ConfigError`."""

    level: Literal["debug", "info", "warning", "error"] = "info"
    """The lowest level that is logged: debug, info, warning or error."""

    def __post_init__(self) -> None:
        if self.level not in ("debug", "info", "warning", "error"):
            raise aioraft.ConfigError(f"log.level = {safe_repr(self.level)}: it must be debug, info, warning or error")


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class ServeSettings:
    node: dict[str, Any]
    """The arguments of `aioraft.Node`, except its objects and its `Config`."""
    config: aioraft.Config
    http: Http
    log: Logging
    objects: dict[str, str]
    """For the name of each object, one of `OBJECTS`."""


_OBJECT_NAME: Final = re.compile(r"[A-Za-z0-9_-]+")
"""Names of objects, which are parts of URLs."""

_PYTHON_CONSTANT: Final = re.compile(r"(?<!['/])\b(True|False|None)\b(?!['/])")
"""A word beside a quote or a slash is part of a value."""


def example() -> str:
    """Return the example file, which explains all sections."""
    return pathlib.Path(__file__).with_name("_example.toml").read_text(encoding="utf-8")


def read_settings(
    text: str, *, id: int | None = None, name: str | None = None, environment: Mapping[str, str] | None = None
) -> ServeSettings:
    """Return the settings in the text of a file. The environment overrides them, and `id` and `name` override both."""
    filled = read_sections(text, id=id, name=name, environment=environment or {})
    arguments = node_arguments(filled["node"])
    with naming_config_variable(environment or {}):
        config = make_config(filled["config"], filled["tls"])
    return ServeSettings(
        node=arguments,
        config=config,
        http=Http(**filled["http"]),
        log=Logging(**filled["log"]),
        objects=_check_objects(filled["objects"]),
    )


def read_sections(
    text: str, *, id: int | None, name: str | None, environment: Mapping[str, str]
) -> dict[str, dict[str, Any]]:
    """Return the merged settings for `read_settings`, by section, before their values are checked."""
    sections = _parse(text)
    for section, values in parse_environment(environment).items():
        sections[section] = sections[section] | values
    node = sections["node"]
    node |= {key: value for key, value in (("id", id), ("name", name)) if value is not None}
    if "data_dir" not in node:
        raise aioraft.ConfigError("[node] has no data_dir: name a directory for this node only")
    if "id" not in node and "name" not in node:
        raise aioraft.ConfigError("it does not specify which node this is: add --id or --name, or set one in [node]")
    return complete_sections(sections)


def with_toml_names(error: Exception | str) -> str:
    """Return the text of an error or warning, with the Python names of settings replaced by their names in the TOML
    file.
    """
    text = str(error)
    for python, toml in (
        ("Config(tls=...)", "the section [tls]"),
        ("Config(insecure=True)", "insecure = true in [config]"),
        ("Config.", "config."),
        ("TLS.", "tls."),
        (", or None for an in-memory log", ""),  # a server always has a directory
    ):
        text = text.replace(python, toml)
    text = re.sub(r"TLS\((\w+)=(\"[^\"]*\")\)", r"tls.\1 = \2", text)
    return _PYTHON_CONSTANT.sub(lambda found: "true" if found[0] == "True" else "false", text)


# Parsing


def _parse(text: str) -> dict[str, dict[str, Any]]:
    """Return the settings of each section. The error for an unknown name suggests a similar, known one."""
    try:
        document = tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        raise aioraft.ConfigError(f"it is not TOML: {error}") from error
    for section, values in document.items():
        if section not in ALL_SECTIONS:
            raise aioraft.ConfigError(f"there is no section [{section}]: {_suggestion(section, ALL_SECTIONS)}")
        if not isinstance(values, dict):
            raise aioraft.ConfigError(f"{section} is a section: write [{section}], followed by its keys")
        for key in cast("dict[str, Any]", values):
            if section in SECTIONS and key not in SECTIONS[section]:
                correct_section = next((other for other in SECTIONS if key in SECTIONS[other]), None)
                hint = (
                    _suggestion(key, SECTIONS[section])
                    if correct_section is None
                    else f"it belongs in [{correct_section}]"
                )
                raise aioraft.ConfigError(f"[{section}] has no key {key}: {hint}")
    return {section: document.get(section, {}) for section in ALL_SECTIONS}


def _suggestion(word: str, known: Iterable[str]) -> str:
    near = difflib.get_close_matches(word, known, 1)
    return f"did you mean {near[0]}?" if near else f"there are {', '.join(known)}"


def _check_objects(objects: dict[str, Any]) -> dict[str, str]:
    for name, kind in objects.items():
        if name == KEYS:
            raise aioraft.ConfigError(
                f"objects.{KEYS} is reserved for the built-in dictionary of strings: choose another name"
            )
        if not _OBJECT_NAME.fullmatch(name):
            raise aioraft.ConfigError(f"objects has the name {safe_repr(name)}: use letters, digits, '-' and '_'")
        if kind not in OBJECTS:
            raise aioraft.ConfigError(f"objects.{name} = {safe_repr(kind)}: {_suggestion(str(kind), OBJECTS)}")
    return objects

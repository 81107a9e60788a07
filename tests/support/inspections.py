"""Runs `aioraft inspect`, and compares the keys of a JSON report with its declared type."""

from __future__ import annotations

import json
import pathlib
import types
from typing import Any, get_args, get_origin, get_type_hints, is_typeddict

from aioraft._cli._command import ExitStatus as Status
from tests.support.command_line import command


def traces(data_dir: pathlib.Path) -> dict[pathlib.Path, tuple[int, int, bytes]]:
    """Return all that `inspect` must not change: names, modification times, modes and contents."""
    return {
        path: (path.stat().st_mtime_ns, path.stat().st_mode, path.read_bytes() if path.is_file() else b"")
        for path in (data_dir, *data_dir.rglob("*"))
    }


def looked(data_dir: pathlib.Path, *arguments: str, status: Status = Status.OK) -> Any:
    """Return the report of a directory that is not in use, and check that the directory is unchanged."""
    before = traces(data_dir)
    done = command("inspect", "--json", str(data_dir), *arguments)
    assert before == traces(data_dir)
    assert (done.returncode, done.stderr) == (status, ""), done
    return json.loads(done.stdout)


def flip(path: pathlib.Path, at: int) -> None:
    content = bytearray(path.read_bytes())
    content[at] ^= 1
    path.write_bytes(content)


def keys_of(kind: Any, prefix: str = "") -> dict[str, Any]:
    """Return the paths of all keys of a TypedDict, including those inside lists and optional values."""
    if get_origin(kind) in (types.UnionType, list):
        return {key: hint for part in get_args(kind) for key, hint in keys_of(part, prefix).items()}
    if not is_typeddict(kind):
        return {}
    keys: dict[str, Any] = {}
    for key, hint in get_type_hints(kind).items():
        keys |= {f"{prefix}{key}": hint, **keys_of(hint, f"{prefix}{key}.")}
    return keys


def keys_in(value: Any, prefix: str = "") -> set[str]:
    if isinstance(value, list):
        return {key for item in value for key in keys_in(item, prefix)}
    if not isinstance(value, dict):
        return set()
    return {f"{prefix}{key}" for key in value} | {
        key for name, item in value.items() for key in keys_in(item, f"{prefix}{name}.")
    }

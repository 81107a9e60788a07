"""The build backend of `pip install .`: maturin's, except that it first gathers the licence texts of the crates."""

from __future__ import annotations

import os
import shutil
import sys
from collections.abc import Mapping
from typing import Any

import maturin
from maturin import (
    build_editable,
    build_sdist,
    get_requires_for_build_editable,
    get_requires_for_build_sdist,
    get_requires_for_build_wheel,
    prepare_metadata_for_build_editable,
)

import crate_licenses

__all__ = [
    "build_editable",
    "build_sdist",
    "build_wheel",
    "get_requires_for_build_editable",
    "get_requires_for_build_sdist",
    "get_requires_for_build_wheel",
    "prepare_metadata_for_build_editable",
    "prepare_metadata_for_build_wheel",
]

os.environ["MATURIN_NO_MISSING_BUILD_BACKEND_WARNING"] = "1"


def prepare_metadata_for_build_wheel(metadata_directory: str, config_settings: Mapping[str, Any] | None = None) -> str:
    """Write the wheel's metadata, which lists its licence files, and return the name of its folder."""
    _gather_licenses()
    return str(maturin.prepare_metadata_for_build_wheel(metadata_directory, config_settings))


def build_wheel(
    wheel_directory: str, config_settings: Mapping[str, Any] | None = None, metadata_directory: str | None = None
) -> str:
    """Build a wheel, and return its name."""
    _gather_licenses()
    return str(maturin.build_wheel(wheel_directory, config_settings, metadata_directory))


def _gather_licenses() -> None:
    if shutil.which("cargo"):
        crate_licenses.write()
    else:
        # maturin then fetches a Rust of its own, which only it can use.
        print("cargo is not on PATH, so this wheel lacks the crates' licence texts: do not pass it on", file=sys.stderr)

"""Configuration files of programs that are not run here follow those programs' schemas.

`make verify` also runs a linter on the workflows.
"""

from __future__ import annotations

import importlib.resources
import json
from typing import Any

import jsonschema  # it has no types
import pytest
import yaml

from tests import ROOT

FILES = {
    ".github/workflows/checks.yml": "github-workflows",
    ".github/workflows/release.yml": "github-workflows",
    "examples/compose/compose.yaml": "compose-spec",
}


def errors_in(content: dict[Any, Any], schema: str) -> list[str]:
    schemas = importlib.resources.files("check_jsonschema.builtin_schemas.vendor")
    validator = jsonschema.Draft7Validator(json.loads((schemas / f"{schema}.json").read_text()))
    return [error.message for error in validator.iter_errors(json.loads(json.dumps(content)))]


@pytest.mark.mostly_slow
@pytest.mark.parametrize("file", FILES)
def test_it_follows_the_schema(file: str) -> None:
    content = yaml.safe_load((ROOT / file).read_text())
    # YAML 1.1 reads the key `on` as the boolean True.
    content = {"on" if key is True else key: value for key, value in content.items()}
    assert errors_in(content, FILES[file]) == []
    assert errors_in(content | {"jbos": {}}, FILES[file]) != []

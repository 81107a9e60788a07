"""The commands, variables, systemd unit and probes of the production guide."""

from __future__ import annotations

import configparser
import re

from tests.support.documents import blocks, text_of

PAGE = "docs/guide/production.md"


def _find(anchor: str, pattern: str) -> str:
    found = re.search(pattern, text_of(f"{PAGE}#{anchor}"))
    assert found, f"{PAGE}#{anchor} no longer matches {pattern}"
    return found[1]


def parse_variables(text: str) -> dict[str, str]:
    return dict(line.split("=", 1) for line in text.splitlines())


def _read_unit() -> configparser.SectionProxy:
    unit = configparser.ConfigParser(interpolation=None)
    unit.optionxform = str
    unit.read_string(*blocks(f"{PAGE}#start-the-service", "ini"))
    return unit["Service"]


CERTIFICATE_COMMANDS = "".join(blocks(f"{PAGE}#mutual-tls-certificates", "sh"))
CERTIFICATE_DIRECTORY = _find("mutual-tls-certificates", r"certificate and key to its `(.+?)`")

ENVIRONMENT_FILE = _find("cluster-configuration", r"Save this as `(.+?)`")
(ENVIRONMENT,) = blocks(f"{PAGE}#cluster-configuration", "ini")
VARIABLES = parse_variables(ENVIRONMENT)
RAFT_PORT = int(VARIABLES["AIORAFT_LISTEN"].rpartition(":")[2])
HOSTNAMES = [seed.partition(":")[0] for seed in VARIABLES["AIORAFT_SEEDS"].split(",")]
LINE_INSTEAD_OF_TLS = _find("mutual-tls-certificates", r"Set `(.+?)` instead of the last four variables")
VARIABLES_WITHOUT_TLS = dict(list(VARIABLES.items())[:-4]) | parse_variables(LINE_INSTEAD_OF_TLS)
LINE_AFTER_BOOTSTRAP = _find("start-the-service", r"Once the cluster is running, add `(.+?)`")

UNIT = _read_unit()
HTTP_PORT = int(_find("start-the-service", r"ExecStart=.* --port (\d+)"))

READINESS_PATH = _find("health-checks-and-the-dashboard", r"Use `(\S+)` as the readiness probe")
LIVENESS_PATH = _find("health-checks-and-the-dashboard", r"For a liveness probe[^`]*`(\S+)`")

OPERATOR_EXPORTS = _find("status-and-backups", r"(export AIORAFT_NODE=.*)")

"""The configuration of the production guide, and its variants with one DNS name for all machines."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping

from tests.deployments import production_guide as guide

SHARED_NAME = "shop.example.net"
SHARED_ADDRESS = f"{SHARED_NAME}:{guide.RAFT_PORT}"


@dataclasses.dataclass(frozen=True)
class Setup:
    variables: dict[str, str]
    """The variables of the first machine. Only the name differs on the others."""
    certificate_commands: str
    """Empty without TLS."""
    operator_exports: str
    advertises_ip_addresses: bool = False

    def variables_at_bootstrap(self, name: str, ip_addresses: Mapping[str, str]) -> dict[str, str]:
        variables = self.variables | {"AIORAFT_NAME": name}
        if self.advertises_ip_addresses:
            # A shared name cannot bootstrap a cluster: the initial members must precede it.
            initial_members = [f"{address}:{guide.RAFT_PORT}" for address in ip_addresses.values()]
            variables["AIORAFT_SEEDS"] = ",".join([*initial_members, variables["AIORAFT_SEEDS"]])
            variables["AIORAFT_ADVERTISE"] = f"{ip_addresses[name]}:{guide.RAFT_PORT}"
        return variables

    def variables_after_bootstrap(self, name: str) -> dict[str, str]:
        return self.variables | {"AIORAFT_NAME": name} | guide.parse_variables(guide.LINE_AFTER_BOOTSTRAP)


PRODUCTION = Setup(guide.VARIABLES, guide.CERTIFICATE_COMMANDS, guide.OPERATOR_EXPORTS)
"""TLS on host names. The seeds are these host names."""

PRODUCTION_WITH_SHARED_NAME = Setup(
    guide.VARIABLES | {"AIORAFT_SEEDS": f"{guide.VARIABLES['AIORAFT_SEEDS']},{SHARED_ADDRESS}"},
    guide.CERTIFICATE_COMMANDS.replace("subjectAltName=DNS:", f"subjectAltName=DNS:{SHARED_NAME},DNS:"),
    f"{guide.OPERATOR_EXPORTS} AIORAFT_NODE={SHARED_ADDRESS}",
)
"""TLS on host names. The shared name is the last seed, is in each node's certificate, and is the operator's address."""

DNS_DISCOVERY = Setup(
    guide.VARIABLES_WITHOUT_TLS | {"AIORAFT_SEEDS": SHARED_ADDRESS, "AIORAFT_ADMIN_FROM": "anywhere"},
    certificate_commands="",
    operator_exports=f"export AIORAFT_NODE={SHARED_ADDRESS}",
    advertises_ip_addresses=True,
)
"""No TLS. The shared name is the only seed, so each node advertises the IP address of its host name."""

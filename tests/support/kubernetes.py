"""Reads the manifests of examples/kubernetes."""

from __future__ import annotations

import re
from typing import Any

import yaml

from tests import ROOT

EXAMPLE = ROOT / "examples" / "kubernetes"


def manifests(file: str) -> list[dict[str, Any]]:
    return list(yaml.safe_load_all((EXAMPLE / file).read_text()))


def stateful_set() -> dict[str, Any]:
    (found,) = (one for one in manifests("statefulset.yaml") if one["kind"] == "StatefulSet")
    return found


def container_variables(container: dict[str, Any], *, name: str, ip: str, zone: str) -> dict[str, str]:
    """Return a container's environment variables in the pod with this name, IP address and zone."""
    fields = {"metadata.name": name, "status.podIP": ip, "metadata.labels['topology.kubernetes.io/zone']": zone}
    values: dict[str, str] = {}
    for variable in container["env"]:
        text = variable.get("value")
        if text is None:
            text = fields[variable["valueFrom"]["fieldRef"]["fieldPath"]]
        values[variable["name"]] = re.sub(r"\$\((\w+)\)", lambda reference: values[reference[1]], text)
    return values


def container_port(container: dict[str, Any], name: str) -> int:
    (port,) = (port["containerPort"] for port in container["ports"] if port["name"] == name)
    return int(port)

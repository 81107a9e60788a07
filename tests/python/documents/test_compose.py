"""examples/compose: its settings are consistent. No container is started."""

from __future__ import annotations

import pytest
import yaml

from aioraft import _cli
from aioraft._cli._server._settings import read_settings
from tests import ROOT

FOLDER = ROOT / "examples" / "compose"


@pytest.mark.slow
def test_each_compose_service_matches_a_member_in_node_toml() -> None:
    services = yaml.safe_load((FOLDER / "compose.yaml").read_text())["services"]
    text = (FOLDER / "node.toml").read_text()
    entrypoint = next(
        line for line in (FOLDER / "Dockerfile").read_text().splitlines() if line.startswith("ENTRYPOINT")
    )
    volumes = set()
    same_command = " ".join(yaml.safe_load(entrypoint.removeprefix("ENTRYPOINT ")))
    assert services.pop("extra")["entrypoint"][-1] == f"exec {same_command} --name $$(hostname)"
    for number, (name, service) in enumerate(services.items()):
        program, *arguments = yaml.safe_load(entrypoint.removeprefix("ENTRYPOINT "))
        given = _cli._parser().parse_args([*arguments, *service["command"]])
        assert (program, given.name) == ("aioraft", name)
        settings = read_settings(text, name=name, environment=service["environment"])
        assert settings.node["seeds"][number] == settings.node["advertise"]
        assert settings.node["advertise"] == f"{name}:{settings.node['listen'].rpartition(':')[2]}"
        (port,) = service["ports"]
        published, _, inner = port.rpartition(":")
        assert settings.http.url == f"http://{published}"
        assert settings.http.listen.endswith(f":{inner}")
        file, volume = (mount.split(":") for mount in service["volumes"])
        assert file == ["./node.toml", given.config, "ro"]
        assert settings.node["data_dir"].startswith(f"{volume[1]}/")
        volumes.add(volume[0])
    assert len(volumes) == settings.node["voters"] == 3


def test_the_containers_run_with_least_privilege() -> None:
    for service in yaml.safe_load((FOLDER / "compose.yaml").read_text())["services"].values():
        user, _, group = service["user"].partition(":")
        assert f"USER {user}:{group}" in (FOLDER / "Dockerfile").read_text()
        assert user != "0"
        assert (service["read_only"], service["cap_drop"]) == (True, ["ALL"])
        assert service["security_opt"] == ["no-new-privileges:true"]


def test_no_two_services_build_the_same_tag() -> None:
    services = yaml.safe_load((FOLDER / "compose.yaml").read_text())["services"]
    tags = [service.get("image", name) for name, service in services.items() if "build" in service]
    assert len(set(tags)) == len(tags)

"""Starts and stops the production guide's unit on one machine, as systemd would."""

from __future__ import annotations

import asyncio
import os
import shlex
import signal
import sys
from collections.abc import Mapping

from tests.deployments import production_guide as guide
from tests.deployments.builds import Build
from tests.deployments.network import Machine
from tests.support.processes import DEADLINE_S

FOLLOWED = {"WorkingDirectory", "EnvironmentFile", "StateDirectory", "ExecStart", "KillMode", "KillSignal"}
IGNORED = {"User", "LimitNOFILE", "Restart", "RestartSec"}
"""Nothing restarts a service, so that a healthy one cannot exit unnoticed."""


class Service:
    def __init__(self, machine: Machine) -> None:
        assert set(guide.UNIT) <= FOLLOWED | IGNORED, "the unit has a directive that these tests do not follow"
        self.machine = machine
        self.state_directory = machine.path(f"/var/lib/{guide.UNIT['StateDirectory']}")
        self.build: Build | None = None
        """The build that was started last."""
        self._log_length_at_start = 0
        self._main_process: asyncio.subprocess.Process | None = None
        virtual_environment = machine.path(f"{guide.UNIT['WorkingDirectory']}/.venv")
        virtual_environment.parent.mkdir(parents=True)
        virtual_environment.symlink_to(sys.prefix)

    def configure(self, variables: Mapping[str, str]) -> None:
        """Write the environment file, which takes effect at the next start."""
        self.machine.write(guide.ENVIRONMENT_FILE, "".join(f"{name}={value}\n" for name, value in variables.items()))

    async def start(self, build: Build) -> None:
        """Install the build as the module that ExecStart names, and start it."""
        self.build = build
        self._log_length_at_start = self.machine.log.stat().st_size
        program, application, *options = shlex.split(guide.UNIT["ExecStart"])
        module, attribute = application.split(":")
        directory = guide.UNIT["WorkingDirectory"]
        source = f"from tests.deployments.application import *\n{attribute} = {build.app}\n"
        self.machine.write(f"{directory}/{module}.py", source)
        self.state_directory.mkdir(parents=True, exist_ok=True)
        variables = guide.parse_variables(self.machine.path(guide.UNIT["EnvironmentFile"]).read_text())
        if build.sqlite is not None:
            variables["LD_PRELOAD"] = f"{directory}/libsqlite3.so"
            self.machine.path(variables["LD_PRELOAD"]).write_bytes(build.sqlite.read_bytes())
        self._main_process = await self.machine.start(
            [str(self.machine.path(program)), application, *options],
            variables,
            directory=directory,
            package=build.package,
        )

    @property
    def is_running(self) -> bool:
        return self._main_process is not None and self._main_process.returncode is None

    def has_logged(self, text: str) -> bool:
        """Say whether the machine has logged this text since the service's last start."""
        return text.encode() in self.machine.log.read_bytes()[self._log_length_at_start :]

    async def stop(self) -> None:
        """By default, systemd signals every process of the service, and not only the main one."""
        if self.is_running:
            send = {"control-group": os.killpg, "mixed": os.kill}[guide.UNIT.get("KillMode", "control-group")]
            send(self._main_process.pid, signal.Signals[guide.UNIT.get("KillSignal", "SIGTERM")])
            await asyncio.wait_for(self._main_process.wait(), DEADLINE_S)
        await self.machine.kill_programs()

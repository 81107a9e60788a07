"""Machines on a private network. Each is a network namespace with its own host name, hosts file and disk.

A bridge connects them to each other and to the test, which itself runs in a namespace without any other interface.
"""

from __future__ import annotations

import asyncio
import contextlib
import ipaddress
import os
import pathlib
import signal
import subprocess
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence

from tests import python_path
from tests.deployments.builds import THIS_RELEASE
from tests.deployments.name_server import NameServer

SUBNET = ipaddress.ip_network("10.0.0.0/24")
BRIDGE = "bridge0"
UNUSED_MAC_ADDRESS = "02:00:00:00:00:00"
PATH = f"{pathlib.Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"

BOOT = """
hostname "$0"
mount --bind etc/hosts /etc/hosts
# Names resolve only through that file: nscd and systemd-resolved would forward lookups out of the namespace.
echo 'hosts: files' >etc/nsswitch.conf
mount --bind etc/nsswitch.conf /etc/nsswitch.conf
if [ -d /run/nscd ]; then mount -t tmpfs none /run/nscd; fi
echo booted
exec cat
"""
"""A machine's first process, which keeps its namespaces alive until its standard input is closed."""


def ip(arguments: str, inside: Sequence[str] = ()) -> None:
    subprocess.run([*inside, "ip", *arguments.split()], check=True)


class Machine:
    """Runs programs in its namespaces. Their standard error goes to `log`."""

    def __init__(self, hostname: str, folder: pathlib.Path) -> None:
        self.hostname = hostname
        self.log = folder / f"{hostname}.log"
        self._disk = folder / hostname
        # Without RESOLV_MULTI, glibc may return only the first address that a hosts file has for a name.
        self.environment = {"PATH": PATH, "HOME": str(self._disk), "RESOLV_MULTI": "on"}
        """The variables that all its programs get."""
        self._processes: list[asyncio.subprocess.Process] = []
        self.log.touch()
        self.write("/etc/hosts", "")
        self._first_process = subprocess.Popen(
            ["unshare", "--net", "--mount", "--uts", "sh", "-ec", BOOT, hostname],
            cwd=self._disk,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )
        assert self._first_process.stdout.readline() == b"booted\n"
        self.pid = self._first_process.pid
        self.enter = ("nsenter", f"--target={self.pid}", "--net", "--mount", "--uts")

    def path(self, absolute_path: str) -> pathlib.Path:
        """Return where a path such as /etc/shop/env is on this machine's disk, which is a directory."""
        return self._disk / absolute_path.removeprefix("/")

    def write(self, absolute_path: str, text: str) -> None:
        self.path(absolute_path).parent.mkdir(parents=True, exist_ok=True)
        self.path(absolute_path).write_text(text)

    async def start(
        self,
        command: Sequence[str],
        variables: Mapping[str, str] | None = None,
        *,
        directory: str = "/",
        package: str = THIS_RELEASE,
        stdout: int = subprocess.DEVNULL,
    ) -> asyncio.subprocess.Process:
        """Start a program in a new process group. Absolute paths in `variables` refer to this machine's disk.

        `package` is the directory from which the program imports aioraft.
        """
        environment = self.environment | {"PYTHONPATH": python_path(package)}
        for name, value in (variables or {}).items():
            environment[name] = str(self.path(value)) if value.startswith("/") else value
        with self.log.open("ab") as log:
            process = await asyncio.create_subprocess_exec(
                *(*self.enter, "env", f"--chdir={self.path(directory)}", *command),
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=stdout,
                stderr=log,
                start_new_session=True,
            )
        self._processes.append(process)
        return process

    async def run(self, script: str, variables: Mapping[str, str] | None = None) -> subprocess.CompletedProcess[str]:
        process = await self.start(["sh", "-ec", script], variables, stdout=subprocess.PIPE)
        output, _ = await process.communicate()
        return subprocess.CompletedProcess(script, process.returncode, output.decode())

    async def shell(self, script: str, variables: Mapping[str, str] | None = None) -> str:
        """Run a script that must succeed, and return its output."""
        done = await self.run(script, variables)
        assert done.returncode == 0, f"on {self.hostname}: {done}"
        return done.stdout

    async def kill_programs(self) -> None:
        while self._processes:
            process = self._processes.pop()
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            await process.wait()

    async def close(self) -> None:
        await self.kill_programs()
        self._first_process.communicate()


class Network:
    """Owns the machines' IP addresses, and their names. Hosts files stand in for DNS, until it has name servers."""

    def __init__(self, folder: pathlib.Path) -> None:
        self.addresses: dict[Machine, str] = {}
        self._records: dict[str, list[str]] = {}
        """The IP addresses to which each name resolves."""
        self._name_servers: list[NameServer] = []
        self._folder = folder
        self._unused_addresses = SUBNET.hosts()
        ip(f"link add {BRIDGE} type bridge")
        ip(f"address add {self.new_address()}/{SUBNET.prefixlen} dev {BRIDGE}")
        ip(f"link set {BRIDGE} up")

    def new_address(self) -> str:
        return str(next(self._unused_addresses))

    def add_machine(self, hostname: str) -> Machine:
        machine = Machine(hostname, self._folder)
        self.addresses[machine] = self.new_address()
        ip(f"link add veth{machine.pid} type veth peer name eth0 netns {machine.pid}")
        ip(f"link set veth{machine.pid} master {BRIDGE} up")
        ip(f"address add {self.addresses[machine]}/{SUBNET.prefixlen} dev eth0", inside=machine.enter)
        ip("link set eth0 up", inside=machine.enter)
        ip("link set lo up", inside=machine.enter)
        self.publish(hostname, [machine])
        return machine

    def publish(self, name: str, machines: Iterable[Machine]) -> None:
        """Make a name resolve to the current addresses of these machines."""
        self._records[name] = [self.addresses[machine] for machine in machines]
        if not self._name_servers:
            self._write_hosts_files()

    def add_name_server(self, *, cache_s: int = 0) -> NameServer:
        """Make the existing machines resolve names through DNS. They ask the servers in the order of these calls."""
        address = self.new_address()
        ip(f"address add {address}/{SUBNET.prefixlen} dev {BRIDGE}")
        self._name_servers.append(NameServer(address, self._records, cache_s))
        for machine in self.addresses:
            machine.write("/etc/hosts", "127.0.0.1 localhost\n")
            machine.write("/etc/nsswitch.conf", "hosts: files dns\n")
            machine.write("/etc/resolv.conf", "".join(f"nameserver {one.address}\n" for one in self._name_servers))
            mount = ["mount", "--bind", machine.path("/etc/resolv.conf"), "/etc/resolv.conf"]
            subprocess.run([*machine.enter, *mount], check=True)
        return self._name_servers[-1]

    def _write_hosts_files(self) -> None:
        lines = [f"{address} {host}\n" for host, addresses in self._records.items() for address in addresses]
        text = "127.0.0.1 localhost\n" + "".join(lines)
        for machine in self.addresses:
            # The file is mounted, so it cannot be replaced. Truncating it would show an empty file to a running node.
            path = machine.path("/etc/hosts")
            with path.open("r+") as hosts:
                hosts.write(text.ljust(path.stat().st_size, "\n"))

    def move(self, addresses: Mapping[Machine, str]) -> None:
        """Give machines other IP addresses. Names resolve to the old ones until they are published again."""
        for machine, address in addresses.items():
            ip("-4 address flush dev eth0", inside=machine.enter)
            ip(f"address add {address}/{SUBNET.prefixlen} dev eth0", inside=machine.enter)
        self.addresses.update(addresses)
        # On a real network, gratuitous ARP corrects these caches.
        ip(f"neighbor flush dev {BRIDGE}")
        for machine in self.addresses:
            ip("neighbor flush dev eth0", inside=machine.enter)

    @contextlib.contextmanager
    def partition(self, machine: Machine, peers: Iterable[Machine]) -> Iterator[None]:
        """Silently drop the packets between a machine and these peers, in both directions, during the block."""
        routes = [route for peer in peers for route in ((machine, peer), (peer, machine))]
        for sender, receiver in routes:
            ip(f"neighbor replace {self.addresses[receiver]} dev eth0 lladdr {UNUSED_MAC_ADDRESS}", inside=sender.enter)
        yield
        for sender, receiver in routes:
            ip(f"neighbor delete {self.addresses[receiver]} dev eth0", inside=sender.enter)

    async def close(self) -> None:
        for machine in self.addresses:
            await machine.close()
        for name_server in self._name_servers:
            name_server.close()
        ip(f"link delete {BRIDGE}")

"""Three machines with Patroni and PostgreSQL: each is a PID namespace that can be killed, with a disk that can fail."""

from __future__ import annotations

import contextlib
import json
import os
import pathlib
import pwd
import random
import shlex
import subprocess
import sys
import threading
import time
import urllib.request
from collections.abc import Callable, Iterator
from typing import Any, Final, TypeVar

import psycopg2

from tests.support.processes import reserved_addresses

T = TypeVar("T")

DEADLINE_S: Final = 400.0
"""The limit for any wait. It is generous: on an idle machine, PostgreSQL needs a few seconds for each step."""
ADDRESS_KINDS: Final = ("raft", "clients", "rest", "postgres")
DISK_MIB: Final = 256
TTL_S: Final = 20
"""The shortest `ttl` of the leader key that Patroni allows."""
BINARIES: Final = pathlib.Path(os.environ.get("POSTGRES_BIN", "/usr/lib/postgresql/15/bin"))
NOBODY: Final = pwd.getpwnam("nobody")
AS_NOBODY: Final = (
    *("unshare", "--user", f"--map-user={NOBODY.pw_uid}", f"--map-group={NOBODY.pw_gid}"),
    *("--pid", "--mount-proc", "--fork", "--kill-child"),
)
"""Runs a command as the user `nobody`, because PostgreSQL refuses to run as root. The command gets its own PID
namespace, in which all processes end when the first one does.
"""
WITH_OTHER_PIDS: Final = ("--keep-caps", "sh", "-c", 'echo $0 >/proc/sys/kernel/ns_last_pid && exec "$@"')
"""Starts the namespace's PIDs at a given number. A killed PostgreSQL leaves lock files with its PID, and does not start
while another process of its user has that PID. This is rare on a real machine, but every new namespace uses the same
few PIDs.
"""
PATRONI: Final = pathlib.Path(sys.executable).with_name("aioraft-patroni")
USERS: Final = {name: {"username": name, "password": f"{name}'s"} for name in ("superuser", "replication", "rewind")}
DCS_SETTINGS: Final = {
    "ttl": TTL_S,
    "loop_wait": 2,
    "retry_timeout": 5,
    "synchronous_mode": True,
    "postgresql": {
        "use_pg_rewind": True,
        "parameters": {
            "max_wal_size": "32MB",
            "min_wal_size": "5MB",
            "shared_buffers": "16MB",
            "wal_keep_size": "16MB",
        },
    },
}


class Machine:
    """One machine with Patroni and PostgreSQL."""

    def __init__(
        self, number: int, folder: pathlib.Path, addresses: dict[str, dict[int, str]], etcd: str | None
    ) -> None:
        self.name = f"machine-{number}"
        self.postgres, self.rest = addresses["postgres"][number], addresses["rest"][number]
        self.disk = folder / self.name
        self.log = folder / f"{self.name}.log"
        self.disk.mkdir()
        self._process: subprocess.Popen[bytes] | None = None
        self._settings = folder / f"{self.name}.yml"  # JSON is valid YAML
        settings = self._configuration(number, addresses)
        self._command = [str(PATRONI), str(self._settings)]
        if etcd is not None:
            del settings["raft"]
            settings["etcd3"] = {"hosts": list(addresses["clients"].values())}
            server = shlex.join([etcd, *self._etcd_options(number, addresses)])
            self._command = ["sh", "-c", f"{server} & exec {PATRONI.with_name('patroni')} {self._settings}"]
        self._settings.write_text(json.dumps(settings))
        self.mount_disk()

    def _configuration(self, number: int, addresses: dict[str, dict[int, str]]) -> dict[str, Any]:
        raft = addresses["raft"]
        return {
            "scope": "shop",
            "name": self.name,
            "restapi": {"listen": self.rest, "connect_address": self.rest},
            "raft": {
                "data_dir": str(self.disk / "raft"),
                "self_addr": raft[number],
                "partner_addrs": [address for other, address in raft.items() if other != number],
                "password": "a password of the machines",
            },
            "bootstrap": {
                "dcs": DCS_SETTINGS,
                "initdb": [{"encoding": "UTF8"}, "data-checksums", {"wal-segsize": "1"}],
            },
            "postgresql": {
                "listen": self.postgres,
                "connect_address": self.postgres,
                "data_dir": str(self.disk / "postgres"),
                "bin_dir": str(BINARIES),
                "pgpass": str(self.disk / "pgpass"),
                "authentication": USERS,
                "parameters": {"unix_socket_directories": str(self.disk)},
                "pg_hba": [
                    "host all all 127.0.0.1/32 scram-sha-256",
                    "host replication all 127.0.0.1/32 scram-sha-256",
                ],
            },
        }

    def _etcd_options(self, number: int, addresses: dict[str, dict[int, str]]) -> list[str]:
        own, clients = f"http://{addresses['raft'][number]}", f"http://{addresses['clients'][number]}"
        members = ",".join(f"{one}=http://{address}" for one, address in addresses["raft"].items())
        return [
            *(f"--name={number}", f"--data-dir={self.disk / 'etcd'}", f"--initial-cluster={members}"),
            *(f"--listen-peer-urls={own}", f"--initial-advertise-peer-urls={own}"),
            *(f"--listen-client-urls={clients}", f"--advertise-client-urls={clients}"),
        ]

    def mount_disk(self) -> None:
        """Mount an empty disk."""
        subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={DISK_MIB}m,mode=777", "disk", self.disk], check=True)
        (self.disk / "raft").mkdir(mode=0o777)

    def lose_disk(self) -> None:
        subprocess.run(["umount", self.disk], check=True)
        self.mount_disk()

    def fill_disk(self) -> None:
        """Fill the disk to the last byte."""
        with (self.disk / "ballast").open("ab", buffering=0) as ballast:
            for size in (2**20, 2**12, 1):
                with contextlib.suppress(OSError):
                    while ballast.write(bytes(size)):
                        pass

    def free_disk(self) -> None:
        (self.disk / "ballast").unlink()

    def start(self) -> None:
        """Start Patroni, which starts PostgreSQL."""
        last_pid = str(random.SystemRandom().randrange(1000, 30_000))
        command = [*AS_NOBODY, *WITH_OTHER_PIDS, last_pid, *self._command]
        with self.log.open("ab") as log:
            self._process = subprocess.Popen(command, cwd=self.disk, stdout=log, stderr=log)

    def kill(self) -> None:
        """Kill all processes of this machine at once."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()
            self._process = None

    def get(self, path: str) -> Any:
        """Return the answer of Patroni's REST API, or None if the request fails."""
        try:
            with urllib.request.urlopen(f"http://{self.rest}/{path}", timeout=5) as answer:
                return json.load(answer)
        except (OSError, ValueError):
            return None


class Machines:
    """The three machines, which run one PostgreSQL cluster."""

    def __init__(self, folder: pathlib.Path, addresses: dict[str, dict[int, str]], etcd: str | None) -> None:
        self.all = [Machine(number, folder, addresses, etcd) for number in addresses["raft"]]

    def state(self) -> dict[str, tuple[str, str]]:
        """Return each member's role and state, as reported by the first machine that answers."""
        for machine in self.all:
            if found := machine.get("cluster"):
                return {one["name"]: (one["role"], one["state"]) for one in found["members"]}
        return {}

    def primary(self) -> Machine:
        """Wait until a machine is the primary, and return it."""
        return wait("a primary", lambda: next((one for one in self.all if one.get("primary")), None), self.state)

    def wait_until_healthy(self) -> None:
        """Wait until there is a leader and two streaming standbys, one of them synchronous."""
        healthy = [("leader", "running"), ("replica", "streaming"), ("sync_standby", "streaming")]
        wait("a whole cluster", lambda: sorted(self.state().values()) == healthy, self.state)

    def rows(self, machine: Machine, last: int) -> set[int]:
        """Wait until a machine has the row `last`, and return all its rows."""

        def read() -> set[int]:
            with contextlib.closing(self.connect(machine, only="any")) as connection, connection.cursor() as cursor:
                cursor.execute("SELECT number FROM sold")
                return {row[0] for row in cursor.fetchall()}

        return wait(f"row {last} on {machine.name}", lambda: found if last in (found := read()) else None, self.state)

    def connect(self, *machines: Machine, only: str = "read-write") -> Any:
        """Connect to the primary, or to one of the given machines."""
        hosts, ports = zip(*(one.postgres.split(":") for one in machines or self.all), strict=True)
        connection = psycopg2.connect(
            host=",".join(hosts),
            port=",".join(ports),
            dbname="postgres",
            user="superuser",
            password=USERS["superuser"]["password"],
            target_session_attrs=only,
            connect_timeout=5,
        )
        connection.autocommit = True
        return connection


class Writer:
    """Inserts rows continuously, and records which of them PostgreSQL has acknowledged, and when."""

    def __init__(self, machines: Machines) -> None:
        self._machines = machines
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._write, daemon=True)
        self.acknowledged: list[int] = []
        self.longest_pause_s = 0.0
        """The longest time between two acknowledgements."""
        self.failures = 0

    def __enter__(self) -> Writer:
        with contextlib.closing(self._machines.connect()) as connection, connection.cursor() as cursor:
            cursor.execute("DROP TABLE IF EXISTS sold; CREATE TABLE sold (number bigint PRIMARY KEY, note text)")
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopping.set()
        self._thread.join()

    def wait_for_more(self) -> None:
        """Wait until more than ten further rows are acknowledged."""
        before = len(self.acknowledged)
        wait("another acknowledged row", lambda: len(self.acknowledged) > before + 10, self._machines.state)

    def wait_for_failure(self) -> None:
        """Wait until a row is refused."""
        before = self.failures
        wait("a failure", lambda: self.failures > before, self._machines.state)

    def _write(self) -> None:
        number, last_at = 0, time.monotonic()
        while not self._stopping.is_set():
            try:
                with contextlib.closing(self._machines.connect()) as connection, connection.cursor() as cursor:
                    while not self._stopping.wait(0.01):
                        number += 1
                        cursor.execute("INSERT INTO sold VALUES (%s, %s)", [number, os.urandom(500).hex()])
                        self.acknowledged.append(number)
                        self.longest_pause_s, last_at = (
                            max(self.longest_pause_s, time.monotonic() - last_at),
                            time.monotonic(),
                        )
            except psycopg2.Error:
                self.failures += 1
                self._stopping.wait(0.1)


def wait(what: str, condition: Callable[[], T | None], state: Callable[[], object]) -> T:
    """Wait until `condition` returns a true value, and return that value."""
    deadline = time.monotonic() + DEADLINE_S
    while not (found := condition()):
        assert time.monotonic() < deadline, f"not within {DEADLINE_S:g} s: {what}; {state()}"
        time.sleep(0.2)
    return found


@contextlib.contextmanager
def three_machines(folder: pathlib.Path, etcd: str | None = None) -> Iterator[Machines]:
    """Start three machines with empty disks. `etcd` is the path of etcd's server, if Patroni is to use etcd."""
    with contextlib.ExitStack() as stack:
        addresses = {what: stack.enter_context(reserved_addresses(3)) for what in ADDRESS_KINDS}
        machines = Machines(folder, addresses, etcd)
        try:
            for machine in machines.all:
                machine.start()
            yield machines
        finally:
            for machine in machines.all:
                machine.kill()
                subprocess.run(["umount", "--lazy", machine.disk], check=True)

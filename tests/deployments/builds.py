"""The builds of application.py that the tests deploy."""

from __future__ import annotations

import dataclasses
import os
import pathlib

import aioraft

THIS_RELEASE = str(pathlib.Path(aioraft.__file__).parents[1])
"""The directory of the package under test."""
PREVIOUS_RELEASE = os.environ.get("AIORAFT_FORMER", "")
"""The directory of the previous release's package, which `make test-deployments` builds."""
SQLITE_RELEASES = pathlib.Path(__file__).parents[2] / ".tools/sqlite"
"""`make test-deployments` installs these."""


@dataclasses.dataclass(frozen=True)
class Build:
    app: str
    """An expression in the names of application.py."""
    stores: set[str]
    """The stores to which the clients of this build write."""
    package: str = THIS_RELEASE
    sqlite: pathlib.Path | None = None
    """The SQLite library of the build's base image; None for the system's."""

    def on_previous_release(self) -> Build:
        return dataclasses.replace(self, package=PREVIOUS_RELEASE)


LOCKS = Build("with_locks()", {"locks"})

OBJECTS = Build("with_objects()", {"locks", "orders"})
OBJECTS_AND_STATE_MACHINE = Build("with_objects(Stock)", {"locks", "orders", "stock"})
OBJECTS_AND_DATABASE = Build("with_objects(aioraft.sqlite.Database)", {"locks", "orders"})

UNUSED_STATE_MACHINE = Build("with_state_machine(Stock)", {"locks"})
STATE_MACHINE = Build("with_state_machine(Stock)", {"locks", "stock"})
NEW_VERSION = Build("with_state_machine(ReservingStock)", {"locks", "stock", "reservations"})

TILL = Build("with_till(factor=1)", {"locks", "orders"})
INFLATING_TILL = Build("with_till(factor=100)", {"locks", "orders"})

DATABASE = Build("with_database('001_parcels')", {"locks", "parcels"})
NEW_MIGRATION = Build("with_database('001_parcels', '002_labels')", {"locks", "parcels", "labels"})
OLD_SQLITE = dataclasses.replace(DATABASE, sqlite=SQLITE_RELEASES / "3.40/lib/libsqlite3.so")
NEW_SQLITE = dataclasses.replace(DATABASE, sqlite=SQLITE_RELEASES / "3.54/lib/libsqlite3.so")
MIGRATION_FAILS_ON_REAL_DATA = Build("with_database('001_parcels', '002_fails_on_real_data')", {"locks", "parcels"})
MIGRATION_FAILS_ANYWHERE = Build("with_database('001_parcels', '002_fails_anywhere')", {"locks", "parcels"})

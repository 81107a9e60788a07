"""`aioraft recover`, `backup` and `restore`: continue a lost cluster from one data directory, or from a backup."""

from __future__ import annotations

import argparse
import json
import os
import sys
import time
from typing import TYPE_CHECKING, TypedDict, cast

from aioraft import _core
from aioraft._config import check_cluster
from aioraft._errors import ConfigError, RaftError

from ._command import (
    CommandError,
    ExitStatus,
    Subcommand,
    add_node_arguments,
    ask,
    checked,
    node_id,
    of_bytes,
    printable,
)

if TYPE_CHECKING:
    from ._inspect import Report

__all__ = ["COMMANDS", "Backup", "Recovery", "Restored"]


class Backup(TypedDict):
    """The file that `aioraft backup` has written."""

    file: str
    index: int
    """The index of the last entry in it, of the cluster's own log."""
    bytes: int
    checksum: str
    """CRC-32: 8 hexadecimal digits."""
    groups: int
    """How many groups are in it."""
    groups_without_copy: list[tuple[str, str]]
    """Kind and name of the groups that `--stale` has left out, because no node could save them."""


class Restored(TypedDict):
    """The first node of a new cluster."""

    id: int
    cluster: str
    index: int
    """The index of the last entry in the backup."""
    begin: int
    """The new log begins after this index."""
    former: list[int]
    """The members' ids at the time of the backup."""
    groups: int
    """How many groups go on with their state."""
    groups_without_copy: list[tuple[str, str]]
    """Kind and name of the groups that the backup lacks. The new cluster does not have them."""


class Recovery(TypedDict):
    """The node that has become the only member of its cluster."""

    id: int
    cluster: str
    lost: list[int]
    """The other members' ids."""
    commit: int
    """The highest index that the node had noted as committed."""
    last_index: int
    """The index of the last entry in its log."""
    last_term: int
    last_wall_ns: int | None
    """When the last command was appended, by the clock of its leader, in nanoseconds since 1970; None without a
    command."""
    groups_without_copy: list[tuple[str, str]]
    """Kind and name of the groups that continue with an older state or none, because this node has no current copy."""
    copy: str | None
    """The path of a copy of the directory as it was before."""


def _recover_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("data_dir", metavar="DATA_DIR", help="of the node that continues; no process may use it")
    parser.add_argument("--copy", metavar="DIR", help="where to keep the copy (default: beside DATA_DIR)")
    parser.add_argument("--yes", action="store_true", help="do it without asking")
    parser.add_argument("--json", action="store_true", help="print one JSON object; needs --yes")


def _run_recover(arguments: argparse.Namespace) -> ExitStatus:
    if arguments.json and not arguments.yes:
        raise CommandError("--json asks no questions: add --yes to have it done", ExitStatus.USAGE)
    foreseen = _recover(arguments.data_dir, foresee=True)
    if not arguments.yes:
        sys.stdout.write(_warning(foreseen))
        sys.stdout.flush()
        if not _is_confirmed(foreseen["cluster"]):
            raise CommandError("it was not confirmed, and nothing was changed", ExitStatus.REFUSED)
    done = _recover(arguments.data_dir, foresee=False, copies=arguments.copy)
    sys.stdout.write(json.dumps(done, indent=2) + "\n" if arguments.json else _report_recovered(done))
    return ExitStatus.OK


def _recover(data_dir: str, *, foresee: bool, copies: str | None = None) -> Recovery:
    try:
        return cast("Recovery", _core.recover(data_dir, foresee=foresee, copies=copies))
    except RaftError as error:
        raise CommandError(
            _reason(data_dir, error), ExitStatus.UNREADABLE if foresee else ExitStatus.REFUSED
        ) from error


def _reason(data_dir: str, error: RaftError) -> str:
    """Return why the directory was not recovered. If it cannot even be read, that is the reason."""
    try:
        report = cast("Report", _core.inspect(data_dir))
    except RaftError as nearer:
        return str(nearer)
    if report["locked"]:
        return f"a node runs in {data_dir}: stop it, see that nothing starts it again, and recover then"
    return str(error)


def _warning(foreseen: Recovery) -> str:
    lost = ", ".join(map(str, foreseen["lost"]))
    new = "nothing: all of it was known to be committed"
    if foreseen["commit"] < foreseen["last_index"]:
        new = f"entries behind {foreseen['commit']}, which may have no acknowledgement, count as committed now"
    return f"""\
Node {foreseen["id"]} becomes the only member of cluster {foreseen["cluster"]!r}; the nodes {lost} are out for good.

  kept        every entry of this log: through {foreseen["last_index"]}, term {foreseen["last_term"]}{_when(foreseen)}
  may be lost what the others acknowledged and this node has not got, if there is any: this cannot be known from here
  may be new  {new}{_lost_groups(foreseen)}
  the others  must not run: if a majority of them does, it goes on by itself, and there are two clusters from
              now on. One that meets this node again stops; its data directory is to be removed, and it comes back as a
              new member

Of several directories that are left, take the one with the highest term, and among those the highest index
(`aioraft inspect`). A copy of the directory as it is now is kept beside it.
"""


def _lost_groups(recovery: Recovery) -> str:
    lost = _listed(recovery["groups_without_copy"])
    return f"\n  is lost     the state of groups that this node has no current copy of: {lost}" if lost else ""


def _new_groups(done: Recovery) -> str:
    lost = _listed(done["groups_without_copy"])
    begin = "these groups continue with an older state or none, because the directory has no current copy of them"
    return f"\n{begin}: {lost}" if lost else ""


def _listed(groups: list[tuple[str, str]]) -> str:
    return ", ".join(f"{kind} {name!r}" for kind, name in groups)


def _counted(groups: int) -> str:
    return f" and {groups} group{'s' if groups > 1 else ''}" if groups else ""


def _when(recovery: Recovery) -> str:
    if recovery["last_wall_ns"] is None:
        return ""
    moment = time.gmtime(recovery["last_wall_ns"] / 1e9)
    return time.strftime(", appended at %Y-%m-%d %H:%M:%S UTC", moment)


def _is_confirmed(cluster: str) -> bool:
    try:
        return input(f"Type the cluster's name, {cluster}, to go on: ") == cluster
    except EOFError:
        sys.stdout.write("\n")
        return False


def _report_recovered(done: Recovery) -> str:
    lost = ", ".join(map(str, done["lost"]))
    return f"""\
node {done["id"]} is the only member of cluster {done["cluster"]!r} now; the nodes {lost} are out{_new_groups(done)}
the directory as it was is at {done["copy"]}
start the node, and then new members: `aioraft add`, `aioraft promote`
"""


def _add_backup_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("file", metavar="FILE", help="where the backup is to be; an earlier one there is replaced")
    add_node_arguments(parser, timeout=60)
    parser.add_argument(
        "--stale",
        action="store_true",
        help="back up what the nodes have, without asking leaders for what they may lack, and leave out groups that no "
        "node can save: where no majority runs",
    )


def _back_up(arguments: argparse.Namespace) -> ExitStatus:
    file, stale = arguments.file, arguments.stale
    try:
        index, size, checksum, groups, lacking = ask(
            arguments, lambda client, timeout: client.backup(file, stale, True, timeout), changes=False
        )
    except OSError as error:
        raise CommandError(str(error), ExitStatus.UNREADABLE) from error
    except CommandError as error:
        if error.status == ExitStatus.LATE:
            advice = "a large state needs a longer --timeout"
            advice += "" if stale else ", and without a majority --stale takes what the node has"
            raise CommandError(f"{error}; {advice}", error.status) from error
        raise
    if arguments.json:
        found = Backup(
            file=file,
            index=index,
            bytes=size,
            checksum=f"{checksum:08x}",
            groups=groups,
            groups_without_copy=lacking,
        )
        text = json.dumps(found)
    else:
        state = f"the state after entry {index}{_counted(groups)}"
        text = f"{printable(file)} holds {state}: {of_bytes(size)}, CRC-32 {checksum:08x}"
        if lacking:
            text += f"\nit lacks these groups, which no node could save: {_listed(lacking)}"
    sys.stdout.write(f"{text}\n")
    return ExitStatus.OK


def _add_restore_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("file", metavar="FILE", help="what `aioraft backup` has written")
    parser.add_argument("data_dir", metavar="DATA_DIR", help="of the first node: empty, or not there yet")
    parser.add_argument(
        "--id", metavar="ID", type=node_id, default=1, help="the node's id in the new cluster (default: 1)"
    )
    parser.add_argument(
        "--cluster",
        metavar="NAME",
        type=lambda text: checked(lambda: check_cluster(text)),
        default=os.environ.get("AIORAFT_CLUSTER") or "default",
        help="the new cluster's name (default: AIORAFT_CLUSTER, or 'default')",
    )
    parser.add_argument("--json", action="store_true", help="print one JSON object")


def _restore(arguments: argparse.Namespace) -> ExitStatus:
    try:
        restored = _core.restore(arguments.file, arguments.data_dir, id=arguments.id, cluster=arguments.cluster)
    except ConfigError as error:
        raise CommandError(str(error), ExitStatus.REFUSED) from error
    except RaftError as error:
        raise CommandError(str(error), ExitStatus.UNREADABLE) from error
    done = cast("Restored", restored)
    sys.stdout.write(json.dumps(done) + "\n" if arguments.json else _report_restored(done))
    return ExitStatus.OK


def _report_restored(done: Restored) -> str:
    lacking = _listed(done["groups_without_copy"])
    lost = f"\nthese groups are lost, because the backup has no copy of them: {lacking}" if lacking else ""
    state = f"the state after entry {done['index']}{_counted(done['groups'])}"
    return f"""\
node {done["id"]} is the only member of a new cluster {done["cluster"]!r}, with {state}{lost}
the log goes on behind entry {done["begin"]}
start the node, and then new members: `aioraft add`, `aioraft promote`
"""


COMMANDS = (
    Subcommand(
        name="recover",
        summary="continue with one node when the quorum is lost for good",
        description="""\
For a cluster that has lost the majority of its voters for good: makes the node of this data directory its only member,
in a new incarnation. Says what may be lost, asks, and keeps a copy of the directory.

While a majority can be started again, start it instead: nothing is lost then.
""",
        add_arguments=_recover_arguments,
        run=_run_recover,
    ),
    Subcommand(
        name="backup",
        summary="write the whole state of a cluster to a file",
        description="""\
Writes one copy of the whole state to a file, with all groups: everything that was committed when it was asked for. The
file appears whole and durable, or not at all. Ask a follower: the leader has more to do.

`aioraft restore` begins a new cluster from it.
""",
        add_arguments=_add_backup_arguments,
        run=_back_up,
    ),
    Subcommand(
        name="restore",
        summary="begin a new cluster with the state of a backup",
        description="""\
Makes an empty directory that of the first node of a new cluster, with the state that a backup holds, and its groups.
Nodes of the former cluster cannot take part in it, and clients of it begin anew.

What was committed after the backup is lost. While the disk of any node is left, `aioraft recover` may lose less.
""",
        add_arguments=_add_restore_arguments,
        run=_restore,
    ),
)

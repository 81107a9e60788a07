"""`aioraft recover` continues a cluster that has lost its quorum from one data directory."""

from __future__ import annotations

import argparse
import json
import sys
import time
from typing import TypeAlias, TypedDict, cast

from aioraft import _core
from aioraft._binding._errors import RaftError

from .._command import CommandError, ExitStatus, Subcommand
from .._output import format_groups, is_confirmed, printable, write_notice
from ._data_dir import Report, check_stopped_database, read_report
from ._database_check import DatabaseCheck
from ._file_ownership import keeping_owner
from ._running_members import add_member_check_arguments, require_stopped_members

_Addresses: TypeAlias = dict[int, set[str]]
"""The recorded addresses of each member."""


class Recovery(TypedDict):
    """The node that has become the only member of its cluster."""

    id: int
    cluster: str
    lost: list[int]
    """The other members' ids."""
    commit: int
    """The highest index that the node had recorded as committed."""
    last_index: int
    """The index of the last entry in its log."""
    last_term: int
    last_wall_ns: int | None
    """When the last command was appended, by the clock of its leader, in nanoseconds since 1970; None without a
    command."""
    groups_without_copy: list[tuple[str, str]]
    """Kind and name of the groups that continue with an older state or none: this node has no current replica."""
    copy: str | None
    """The path of a copy of the directory as it was before."""
    damage: list[str]
    """The damage to the SQLite database that `--force` has accepted."""
    unchecked: list[str]
    """Why the SQLite database could not be fully checked."""


def _recover_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("data_dir", metavar="DATA_DIR", help="the surviving node's data directory; must not be in use")
    parser.add_argument("--copy", metavar="DIR", help="where to keep the copy (default: next to DATA_DIR)")
    parser.add_argument("--yes", action="store_true", help="do not prompt for confirmation")
    parser.add_argument(
        "--force", action="store_true", help="recover even if the SQLite database is corrupt; overrides no other check"
    )
    parser.add_argument("--json", action="store_true", help="print one JSON object; needs --yes")
    add_member_check_arguments(parser)


def _run_recover(arguments: argparse.Namespace) -> ExitStatus:
    if arguments.json and not arguments.yes:
        raise CommandError("--json does not prompt: add --yes to confirm", ExitStatus.USAGE)
    report = read_report(arguments.data_dir, None)
    if report["damage"]:
        _recover(arguments.data_dir, foresee=True)  # a refusal that --force cannot override comes first
    database = check_stopped_database(report, has_peers=False)
    _require_usable(database, is_forced=arguments.force)
    preview, addresses = _recover(arguments.data_dir, foresee=True)
    node = report["node"]
    if node is None:
        raise CommandError(f"{arguments.data_dir} has changed meanwhile: stop its node", ExitStatus.REFUSED)
    require_stopped_members(arguments, node, preview["lost"], addresses)
    if database.corruption is not None:
        write_notice("aioraft recover", f"warning: {database.corruption}: {database.after_force}")
    if database.unchecked is not None:
        write_notice("aioraft recover", f"warning: {database.unchecked}")
    if not arguments.yes:
        sys.stdout.write(_recovery_warning(preview))
        sys.stdout.flush()
        if not _is_confirmed(preview["cluster"]):
            raise CommandError("it was not confirmed, and nothing was changed", ExitStatus.REFUSED)
        # A supervisor may have restarted a member while the prompt was waiting.
        require_stopped_members(arguments, node, preview["lost"], addresses)
    recovery, _ = _recover(arguments.data_dir, foresee=False, copies=arguments.copy)
    recovery["damage"] = [] if database.corruption is None else [database.corruption]
    recovery["unchecked"] = [] if database.unchecked is None else [database.unchecked]
    sys.stdout.write(json.dumps(recovery, indent=2) + "\n" if arguments.json else _report_recovered(recovery))
    return ExitStatus.OK


def _require_usable(database: DatabaseCheck, *, is_forced: bool) -> None:
    """Raise CommandError if the database is damaged, unless it is only corrupt and the operator has accepted that."""
    if database.damage is None:
        return
    if database.corruption is None:
        raise CommandError(database.damage, ExitStatus.UNREADABLE)
    if not is_forced:
        raise CommandError(f"{database.damage}. To recover with the damaged file, add --force", ExitStatus.UNREADABLE)


def _recover(data_dir: str, *, foresee: bool, copies: str | None = None) -> tuple[Recovery, _Addresses]:
    try:
        with keeping_owner(data_dir):  # a preview also recreates the lock file
            result = _core.recover(data_dir, foresee=foresee, copies=copies)
    except RaftError as error:
        raise CommandError(
            _failure_reason(data_dir, error), ExitStatus.UNREADABLE if foresee else ExitStatus.REFUSED
        ) from error
    addresses: _Addresses = result.pop("addresses")
    return cast("Recovery", result), addresses


def _failure_reason(data_dir: str, error: RaftError) -> str:
    """Return why the directory was not recovered. If `inspect` cannot read it either, return that error instead."""
    try:
        report = cast("Report", _core.inspect(data_dir))
    except RaftError as inspect_error:
        return str(inspect_error)
    if report["locked"]:
        return f"a node is running in {data_dir}: stop it, make sure that nothing restarts it, then recover"
    return str(error)


def _recovery_warning(preview: Recovery) -> str:
    lost = ", ".join(map(str, preview["lost"]))
    when = _append_time_suffix(preview)
    new = "nothing: all of it was known to be committed"
    if preview["commit"] < preview["last_index"]:
        new = f"entries after {preview['commit']}, which may never have been acknowledged, count as committed now"
    return f"""\
Node {preview["id"]} becomes the only member of cluster {preview["cluster"]!r}; nodes {lost} are permanently removed.

  kept        every entry of this log: through {preview["last_index"]}, term {preview["last_term"]}{when}
  may be lost any entries that the others acknowledged and this node is missing: this cannot be known here
  may be new  {new}{_lost_groups_warning(preview)}
  the others  must not run again: if a majority of them does, it continues separately, and there are two
              clusters. One that connects to this node stops; delete its data directory, then add it again as
              a new member

If several data directories are left, use the one with the highest term, and among those the highest index
(`aioraft inspect`). A copy of the directory as it is now is kept next to it, or at the path given by --copy.
"""


def _lost_groups_warning(recovery: Recovery) -> str:
    lost = format_groups(recovery["groups_without_copy"])
    return f"\n  is lost     the state of groups that this node has no current replica of: {lost}" if lost else ""


def _lost_groups_report(recovery: Recovery) -> str:
    lost = format_groups(recovery["groups_without_copy"])
    explanation = (
        "these groups continue with an older state or none, because the directory has no current replica of them"
    )
    return f"\n{explanation}: {lost}" if lost else ""


def _append_time_suffix(recovery: Recovery) -> str:
    if recovery["last_wall_ns"] is None:
        return ""
    appended_at = time.gmtime(recovery["last_wall_ns"] / 1e9)
    return time.strftime(", appended at %Y-%m-%d %H:%M:%S UTC", appended_at)


def _is_confirmed(cluster: str) -> bool:
    return is_confirmed(f"Type the cluster's name, {cluster}, to continue: ", cluster)


def _report_recovered(recovery: Recovery) -> str:
    lost = ", ".join(map(str, recovery["lost"]))
    groups = _lost_groups_report(recovery)
    first_step = "fix the SQLite database as the warning says\n" if recovery["damage"] else ""
    return f"""\
node {recovery["id"]} is the only member of cluster {recovery["cluster"]!r} now; the nodes {lost} are removed{groups}
the directory as it was is at {printable(str(recovery["copy"]))}
{first_step}\
start the node, and then new members: with seeds they join automatically, otherwise use `aioraft add`, `aioraft promote`
"""


COMMANDS = (
    Subcommand(
        name="recover",
        summary="recover from permanent quorum loss with one surviving node",
        description="""\
Recovers a cluster that has permanently lost its quorum: makes the node in this data directory the only member, in a new
incarnation of the cluster. The command reports what may be lost, prompts for confirmation, and keeps a copy of the
directory.

If a majority of the voters can still be restarted, do that instead: it loses nothing. The command asks the
recorded members first, and refuses if one of them is running. If it cannot verify an answer, as from a node with TLS
without the operator's certificate, or from a frozen process, it needs --assume-stopped.

A directory with a corrupt SQLite database is rejected. If there is no better one, --force recovers it, and says what is
damaged. It never accepts a damaged log, or a database that is missing or outdated.
""",
        add_arguments=_recover_arguments,
        run=_run_recover,
    ),
)

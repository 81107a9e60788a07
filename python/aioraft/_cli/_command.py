"""What all commands share: how arguments are parsed and completed (`aioraft completion`), how a cluster is reached, how
a command ends, and how results are formatted for people.
"""

from __future__ import annotations

import argparse
import contextlib
import dataclasses
import enum
import functools
import math
import os
import sys
from collections.abc import AsyncGenerator, Callable, Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, NoReturn, TypeAlias, TypeVar, cast

from aioraft import _core
from aioraft._admin import AdminError
from aioraft._config import TLS, check_cluster, check_id, is_utf8, parse_address
from aioraft._errors import ConfigError, NodeClosedError, Outcome, RaftError, contains_pem, format_bytes, safe_repr

if TYPE_CHECKING:
    from aioraft._client import Client
    from aioraft._config import Config

    from ._members import Members

__all__ = [
    "COMMANDS",
    "CommandError",
    "ExitStatus",
    "Parser",
    "Subcommand",
    "add_cluster_arguments",
    "add_group_argument",
    "add_node_arguments",
    "admin_client_factory",
    "call_cluster",
    "check_argument",
    "client_addresses",
    "columns",
    "connect_client",
    "count",
    "did_you_mean",
    "exit_status_of",
    "format_bytes",
    "hide_dashes",
    "member",
    "node_address",
    "node_id",
    "printable",
    "require_modules",
    "resolve_member_ids",
    "seconds",
    "sections",
    "tls_from_arguments",
    "write_notice",
]

_SECONDS_MAX = 1e6


class ExitStatus(enum.IntEnum):
    """The exit status of a command. Scripts rely on these numbers: none of them ever gets another meaning."""

    OK = 0
    PROBLEM_FOUND = 1
    USAGE = 2
    UNREADABLE = 3
    UNREACHABLE = 4
    REFUSED = 5
    TIMED_OUT = 6
    UNKNOWN = 7
    STOPPED = 8
    REMOVED = 9

    @property
    def meaning(self) -> str:
        return _MEANINGS[self]


_MEANINGS = {
    ExitStatus.OK: "success",
    ExitStatus.PROBLEM_FOUND: "a problem was found: no leader, or a data directory that a node would not start from",
    ExitStatus.USAGE: "the arguments are wrong",
    ExitStatus.UNREADABLE: "a file or directory cannot be used: missing, no permission, a newer format, or in use",
    ExitStatus.UNREACHABLE: (
        "no node accepted the request: unreachable, of another cluster, or closed to commands from this machine"
    ),
    ExitStatus.REFUSED: "it was refused, with the reason",
    ExitStatus.TIMED_OUT: "it was not done in time",
    ExitStatus.UNKNOWN: "it may have been done, or may still be: check before you repeat it",
    ExitStatus.STOPPED: "the node has stopped after an error, or could not start: correct that, then start it again",
    ExitStatus.REMOVED: "the node is no longer a member of its cluster: a restart would end the same way",
}


class CommandError(Exception):
    """Ends a command: one sentence that says what happened and what to do, and the exit status."""

    def __init__(self, message: str, status: ExitStatus) -> None:
        super().__init__(message)
        self.status = status


@dataclasses.dataclass(frozen=True, kw_only=True)
class Subcommand:
    """A command of `aioraft`."""

    name: str
    """What the user types."""
    summary: str
    """One line for the list of commands."""
    description: str
    """What it does, for its `--help`."""
    add_arguments: Callable[[argparse.ArgumentParser], None]
    """Adds the arguments to a parser."""
    run: Callable[[argparse.Namespace], int]
    """Runs the command. Returns an `ExitStatus`, or the exit status of a program that it ran. Raises CommandError."""


def count(text: str) -> int:
    if text.isascii() and text.isdigit() and int(text) > 0:
        return int(text)
    raise argparse.ArgumentTypeError(f"{text!r} is not a whole number of 1 or more")


def seconds(text: str, most: float = _SECONDS_MAX) -> float:
    try:
        value = float(text)
    except ValueError:
        value = math.nan
    if not 0 < value < math.inf:
        raise argparse.ArgumentTypeError(f"{text!r} is not a number of seconds above 0")
    if value > most:
        raise argparse.ArgumentTypeError(f"{text!r} is too long: give {most:.0f} seconds at most")
    return value


def require_modules(*modules: str) -> None:
    """Raise CommandError if one of `modules` is not installed. They are optional dependencies, in the extra `cli`."""
    import importlib.util  # most commands do not need it

    for module in modules:
        if importlib.util.find_spec(module) is None:
            raise CommandError(f"{module} is not installed: pip install 'aioraft[cli]' brings it", ExitStatus.USAGE)


_WIDTH_MAX: Final = 80


class _HelpFormatter(argparse.RawDescriptionHelpFormatter):
    """Wraps the text of descriptions, and keeps indented lines separate."""

    def __init__(self, prog: str) -> None:
        import shutil  # as argparse does it

        super().__init__(prog, width=min(_WIDTH_MAX, shutil.get_terminal_size().columns) - 1)

    def _fill_text(self, text: str, width: int, indent: str) -> str:
        import textwrap  # as argparse does it

        paragraphs: list[str] = []
        for line in text.strip("\n").splitlines():
            # A line continues the paragraph of the line before, unless one of the two is indented or empty.
            if line[:1].strip() and paragraphs and paragraphs[-1][:1].strip():
                paragraphs[-1] += f" {line}"
            else:
                paragraphs.append(line)
        wrapped = [
            textwrap.fill(
                line,
                width,
                initial_indent=indent,
                subsequent_indent=indent + ("     " if line.startswith(" ") else ""),
                break_long_words=False,
                break_on_hyphens=False,
            )
            for line in paragraphs
        ]
        return "".join(f"{line}\n" for line in wrapped)


_HIDDEN_DASHES: Final = "\0--"  # no argument of a process contains a zero byte
_ANY_BYTES: Final = ("COMMAND", "DATA_DIR", "DIR", "FILE")
"""The arguments that go to the operating system, and so need not be UTF-8."""


class Parser(argparse.ArgumentParser):
    """Parses the command line. Its errors suggest the nearest known name, and never show a private key."""

    typed: Sequence[str] = ()
    """The arguments that are being parsed."""

    def __init__(self, **settings: Any) -> None:
        """Accept only the full names of options: in the next version an abbreviation may mean another option."""
        # Newer versions of Python pass more settings to subparsers, such as `color` since 3.14.
        super().__init__(**settings, formatter_class=_HelpFormatter, allow_abbrev=False)

    def _get_value(self, action: argparse.Action, arg_string: str) -> Any:
        """Convert one argument. Every argument passes through here, including defaults from the environment."""
        if action.nargs != argparse.PARSER:  # the command's own parser gets these later
            arg_string = "--" if arg_string == _HIDDEN_DASHES else arg_string
            if action.metavar not in _ANY_BYTES and not is_utf8(arg_string):
                reason = f"{safe_repr(os.fsencode(arg_string))[1:]} is not UTF-8: convert it, for example with iconv"
                raise argparse.ArgumentError(action, reason)
        return super()._get_value(action, arg_string)

    def error(self, message: str) -> NoReturn:
        """Print the error and the usage, and exit with status 2."""
        typed = list(self.typed)
        own_arguments = typed[: typed.index("--")] if "--" in typed else typed
        if any(contains_pem(word) for word in own_arguments):
            message = "the text of a key or certificate is among the arguments: give the path of its file"
        else:
            known = self._option_string_actions
            options = [word.partition("=")[0] for word in own_arguments if word.startswith("--")]
            unknown = next((option for option in options if option not in known), None)
            if unknown is not None:
                message = f"there is no option {unknown}{did_you_mean(unknown, known)}"
        super().error(printable(message.replace(_HIDDEN_DASHES, "--")))


def hide_dashes(arguments: Sequence[str]) -> list[str]:
    """Replace each `--` that is a value, since argparse would drop it. `Parser` restores them."""
    end = arguments.index("--") + 1 if "--" in arguments else len(arguments)
    own = [f"{it[:-2]}{_HIDDEN_DASHES}" if it[:2] == "--" and it.partition("=")[2] == "--" else it for it in arguments]
    return own[:end] + [_HIDDEN_DASHES if it == "--" else it for it in arguments[end:]]


def did_you_mean(word: str, known: Sequence[str] | dict[str, argparse.Action]) -> str:
    """Return a "did you mean" hint with the word of `known` that is closest to `word`, or "" if none is close."""
    import difflib  # only error messages need it

    matches = difflib.get_close_matches(word, known, 1)
    return f": did you mean {matches[0]}?" if matches else ""


# Output for people


def columns(rows: Iterable[Sequence[object]]) -> list[str]:
    """Align rows of the same length in columns, with numbers to the right."""
    rows = [[cell if isinstance(cell, int) else printable(str(cell)) for cell in row] for row in rows]
    widths = [max(len(str(cell)) for cell in column) for column in zip(*rows, strict=True)]
    lines: list[str] = []
    for row in rows:
        cells = [
            str(cell).rjust(width) if isinstance(cell, int) else str(cell).ljust(width)
            for cell, width in zip(row, widths, strict=True)
        ]
        lines.append("  ".join(cells).rstrip())
    return lines


def sections(parts: Iterable[tuple[str, Sequence[str]]]) -> str:
    """Put lines to the right of their titles; a title without lines is left out."""
    parts = [(title, lines) for title, lines in parts if lines]
    width = max(len(title) for title, _ in parts)
    text = ""
    for title, lines in parts:
        for number, line in enumerate(lines):
            text += f"{title if number == 0 else '':{width}}  {printable(line)}\n"
    return text


def printable(text: str) -> str:
    """Escape control characters: text from outside could contain commands for the terminal."""
    return "".join(letter if letter.isprintable() else ascii(letter)[1:-1] for letter in text)


def write_notice(source: str, text: object) -> None:
    """Write one line to standard error. `source` is "aioraft", with the command's name if it is known."""
    sys.stderr.write(f"{source}: {printable(str(text))}\n")


T = TypeVar("T")

_REDIRECTS_MAX = 3
"""How many redirections to another node a command follows."""

_STATUS_BY_ERROR_KIND = {
    "unreachable": ExitStatus.UNREACHABLE,
    "turned-away": ExitStatus.UNREACHABLE,
    "lost": ExitStatus.UNKNOWN,
    "unknown": ExitStatus.UNKNOWN,
    "refused": ExitStatus.REFUSED,
    "not-leader": ExitStatus.REFUSED,
    "timed-out": ExitStatus.TIMED_OUT,
    "closed": ExitStatus.REFUSED,
    "unsupported": ExitStatus.REFUSED,
    "forming": ExitStatus.REFUSED,
}


class _Extend(argparse.Action):
    """Collects the values of a repeated option. They replace the default instead of extending it."""

    def __call__(
        self,
        parser: argparse.ArgumentParser,
        namespace: argparse.Namespace,
        values: str | Sequence[Any] | None,
        option_string: str | None = None,
    ) -> None:
        previous: Any = getattr(namespace, self.dest)
        setattr(namespace, self.dest, [*(previous if isinstance(previous, list) else ()), *(values or ())])


def add_cluster_arguments(parser: argparse.ArgumentParser, *, role: str, addresses: Callable[[str], list[str]]) -> None:
    """Add the options for the nodes, the cluster and TLS. `role` is the role that the TLS certificate must name."""
    nodes = os.environ.get("AIORAFT_NODE") or None
    parser.add_argument(
        "--node",
        metavar="HOST:PORT",
        dest="nodes",
        type=addresses,
        action=_Extend,
        required=nodes is None,
        default=nodes,
        help="where a node listens; separate several by commas or repeat --node: they are tried in turn (default: "
        "AIORAFT_NODE of the environment)",
    )
    parser.add_argument(
        "--cluster",
        metavar="NAME",
        type=_parse_cluster,
        default=os.environ.get("AIORAFT_CLUSTER") or "default",
        help="the cluster's name (default: AIORAFT_CLUSTER, or 'default')",
    )
    for option, what in (
        ("cert", f"this tool's certificate, which names aioraft:role:{role}"),
        ("key", "the private key of that certificate"),
        ("ca", "the CA that the nodes' certificates come from; all three are needed where the nodes have TLS"),
    ):
        variable = f"AIORAFT_TLS_{option.upper()}"
        default = os.environ.get(variable) or None
        parser.add_argument(f"--tls-{option}", metavar="FILE", default=default, help=f"{what} (default: {variable})")


def add_node_arguments(parser: argparse.ArgumentParser, *, timeout: float, json: bool = True) -> None:
    """Add the options of commands for operators: those of `add_cluster_arguments`, `--timeout` and `--json`."""
    add_cluster_arguments(parser, role="admin", addresses=_parse_addresses)
    parser.add_argument(
        "--timeout",
        metavar="SECONDS",
        type=seconds,
        default=timeout,
        help="give up on a node after this time (default: %(default)g)",
    )
    if json:
        parser.add_argument(
            "--json", action="store_true", help="print one JSON object, whose keys are in docs/reference/json.md"
        )


def call_cluster(arguments: argparse.Namespace, call: Callable[[_core.AdminClient, float], T], *, changes: bool) -> T:
    """Call the first node that can be reached, or the leader that it names. Raises CommandError.

    `changes` is true if the call changes something. Such a call is not repeated on another node if the first node may
    have carried it out.
    """
    failures: list[str] = []
    connect = admin_client_factory(arguments)
    for address in arguments.nodes:
        try:
            return _call_following_redirects(connect, address, arguments.timeout, call)
        except AdminError as error:
            if error.kind not in ("unreachable", "turned-away") and (changes or error.kind != "lost"):
                raise CommandError(str(error), exit_status_of_admin(error)) from error
            # "turned-away" means that the connection was refused in the handshake. That message lacks the address.
            failures.append(f"{address}: {error}" if error.kind == "turned-away" else str(error))
    raise CommandError("; ".join(failures), ExitStatus.UNREACHABLE)


def exit_status_of_admin(error: AdminError) -> ExitStatus:
    """Return the exit status for an error of an operator's request."""
    return _STATUS_BY_ERROR_KIND[error.kind]


def exit_status_of(error: Exception) -> ExitStatus:
    """Return the exit status for an error of a client's call."""
    if isinstance(error, RaftError) and error.outcome is Outcome.UNKNOWN:
        return ExitStatus.UNKNOWN
    return ExitStatus.TIMED_OUT if isinstance(error, TimeoutError) else ExitStatus.REFUSED


def admin_client_factory(arguments: argparse.Namespace) -> Callable[[str], _core.AdminClient]:
    """Return a function that makes a client for the node at an address. Raises CommandError."""
    return functools.partial(_core.AdminClient, cluster=arguments.cluster, tls=tls_from_arguments(arguments))


def _call_following_redirects(
    connect: Callable[[str], _core.AdminClient],
    address: str,
    timeout: float,
    call: Callable[[_core.AdminClient, float], T],
) -> T:
    """Call a node, or the leader that it names."""
    reason: str | None = None
    redirects = 0
    while True:
        try:
            return call(connect(address), timeout)
        except AdminError as error:
            if error.kind == "not-leader" and error.leader_address and redirects < _REDIRECTS_MAX:
                address, reason = error.leader_address, str(error)
                redirects += 1
            elif reason is not None and error.kind in ("unreachable", "turned-away"):
                raise CommandError(
                    f"{reason}; asking {address} failed, so ask from its machine: {error}", ExitStatus.UNREACHABLE
                ) from error
            else:
                raise


def tls_from_arguments(arguments: argparse.Namespace) -> TLS | None:
    files = {f"--tls-{what}": getattr(arguments, f"tls_{what}") for what in ("cert", "key", "ca")}
    missing = [option for option, file in files.items() if file is None]
    if len(missing) == len(files):
        return None
    if missing:
        raise CommandError(f"{missing[0]} is missing: TLS needs all of {', '.join(files)}", ExitStatus.USAGE)
    try:
        tls = TLS(cert=arguments.tls_cert, key=arguments.tls_key, ca=arguments.tls_ca)
    except ConfigError as error:
        raise CommandError(str(error), ExitStatus.USAGE) from error
    for option, file in files.items():
        try:
            open(file, "rb").close()
        except OSError as error:
            raise CommandError(f"{option} {file} cannot be read: {error.strerror}", ExitStatus.USAGE) from error
    return tls


def node_address(text: str) -> str:
    """Check an argument "host:port", and return it."""
    return check_argument(lambda: parse_address("HOST:PORT", text) and text)


def node_id(text: str) -> int:
    if not text.isascii() or not text.isdigit():
        raise argparse.ArgumentTypeError(f"{text!r} is not a node's id, which is a whole number from 1 on")
    return check_argument(lambda: check_id("ID", int(text)))


def member(text: str) -> int | str:
    """Parse the id or the name of a member."""
    return node_id(text) if text.lstrip("+-").isdigit() or not text else text


def resolve_member_ids(arguments: argparse.Namespace, ids_or_names: Iterable[int | str]) -> list[int]:
    """Return the ids of members that are given by id or name. Raises CommandError."""
    wanted = list(dict.fromkeys(ids_or_names))
    if all(isinstance(it, int) for it in wanted):
        return cast("list[int]", wanted)
    membership = cast(
        "Members", call_cluster(arguments, lambda client, timeout: client.members(timeout), changes=False)
    )
    by_name: dict[str, list[int]] = {}
    for entry in membership["members"]:
        if "name" in entry["metadata"]:
            by_name.setdefault(entry["metadata"]["name"], []).append(entry["id"])
    ids: list[int] = []
    for it in wanted:
        matching_ids = [it] if isinstance(it, int) else by_name.get(it, [])
        if not matching_ids:
            names = f"their names are {', '.join(by_name)}" if by_name else "none of them has a name"
            raise CommandError(f"{it!r} is not a member's id or name: {names}", ExitStatus.REFUSED)
        if len(matching_ids) > 1:
            raise CommandError(
                f"nodes {' and '.join(map(str, matching_ids))} have the name {it!r}: give an id", ExitStatus.REFUSED
            )
        ids += matching_ids
    return list(dict.fromkeys(ids))


def _parse_addresses(text: str) -> list[str]:
    return [node_address(part.strip()) for part in text.split(",")]


def _parse_cluster(text: str) -> str:
    return check_argument(lambda: check_cluster(text))


def check_argument(check: Callable[[], T]) -> T:
    """Return the result of `check`. Its `ConfigError` becomes an error about an argument."""
    try:
        return check()
    except ConfigError as error:
        raise argparse.ArgumentTypeError(str(error)) from error


def client_addresses(text: str) -> list[str]:
    """Parse the addresses of nodes, with commas between them."""
    from aioraft._client import _check_addresses  # only clients need this module and its imports

    return check_argument(lambda: _check_addresses([part.strip() for part in text.split(",")]))


@contextlib.asynccontextmanager
async def connect_client(
    arguments: argparse.Namespace, config: Config, seconds: float = 30.0, *, is_stale: bool = False
) -> AsyncGenerator[Client]:
    """Connect to the cluster as a client. Raises CommandError if no node accepts it within `seconds`.

    With `is_stale`, the client only makes stale queries, and does not wait for a session, which needs a majority.
    """
    import asyncio  # only clients need it

    from aioraft._client import connect

    client = connect(arguments.nodes, cluster=arguments.cluster, config=config)
    if is_stale:
        started = client._start_for_stale_queries()
        try:
            yield client
        except RaftError as error:
            refusal = started.exception() if started.done() else None
            if refusal is None and not isinstance(error, TimeoutError):
                raise
            raise CommandError(str(refusal or error), ExitStatus.UNREACHABLE) from error
        finally:
            await client.aclose()
        return
    try:
        async with asyncio.timeout(seconds):
            await client.start()
    except TimeoutError as error:
        raise CommandError(
            f"no node has answered for {seconds:g} s, or there is no leader", ExitStatus.UNREACHABLE
        ) from error
    except (ConfigError, NodeClosedError) as error:
        raise CommandError(str(error), ExitStatus.UNREACHABLE) from error
    try:
        yield client
    finally:
        await client.aclose()


def add_group_argument(parser: argparse.ArgumentParser) -> None:
    """Add `--group`, which applies a command to one group. Pass its value as `group` to the calls of `_core`."""
    parser.add_argument(
        "--group", metavar="KIND/NAME", type=_parse_group, help="do it for this group, not for the cluster's own log"
    )


def _parse_group(text: str) -> tuple[str, str]:
    kind, slash, name = text.partition("/")
    if not kind or not slash or not name:
        raise argparse.ArgumentTypeError(f"{text!r} is not KIND/NAME: `aioraft groups` lists both")
    return kind, name


_Commands: TypeAlias = Mapping[str, tuple[str, list[argparse.Action]]]
"""The summary and the options of each command, by their names."""


def _completion_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("shell", metavar="SHELL", choices=sorted(_SCRIPTS), help="bash, fish or zsh")


def _print_completion(arguments: argparse.Namespace) -> ExitStatus:
    from . import commands  # not at the top: the package imports this module

    options_by_command: dict[str, tuple[str, list[argparse.Action]]] = {}
    for command in commands():
        parser = argparse.ArgumentParser()
        command.add_arguments(parser)
        options_by_command[command.name] = (command.summary, [it for it in parser._actions if it.option_strings])
    sys.stdout.write("".join(f"{line}\n" for line in _SCRIPTS[arguments.shell](options_by_command)))
    return ExitStatus.OK


def _short_help(action: argparse.Action) -> str:
    """Return the first part of an option's help."""
    return (action.help or "").partition(" (")[0].partition(";")[0].replace("%%", "%")


def _choices(action: argparse.Action) -> str:
    return " ".join(map(str, action.choices or ()))


def _bash(commands: _Commands) -> Iterator[str]:
    yield "_aioraft() {"
    yield '    local word=${COMP_WORDS[COMP_CWORD]} before=${COMP_WORDS[COMP_CWORD - 1]} words=""'
    yield "    if ((COMP_CWORD == 1)); then"
    yield f'        words="{" ".join(commands)} --help --version"'
    yield "    else"
    yield '        case "${COMP_WORDS[1]} $before" in'
    for name, (_, options) in commands.items():
        for option in (it for it in options if it.choices):
            yield f'            "{name} {option.option_strings[-1]}") words="{_choices(option)}" ;;'
    yield '            *) [[ $word == -* ]] && case "${COMP_WORDS[1]}" in'
    for name, (_, options) in commands.items():
        yield f'                {name}) words="{" ".join(text for it in options for text in it.option_strings)}" ;;'
    yield "            esac ;;"
    yield "        esac"
    yield "    fi"
    yield '    COMPREPLY=($(compgen -W "$words" -- "$word"))'  # macOS has bash 3.2, without mapfile
    yield "}"
    yield "complete -o bashdefault -o default -F _aioraft aioraft"


def _quoted(text: str) -> str:
    import shlex  # `aioraft --help` imports this module too, and does not need it

    return shlex.quote(text)


def _zsh(commands: _Commands) -> Iterator[str]:
    def described(text: str, description: str) -> str:
        return _quoted(f"{text}:{description}")

    yield "#compdef aioraft"
    yield "_aioraft() {"
    yield "    local -a words_of_it"
    yield "    if ((CURRENT == 2)); then"
    yield "        words_of_it=("
    for name, (summary, _) in commands.items():
        yield f"            {described(name, summary)}"
    yield "        )"
    yield "        _describe command words_of_it"
    yield "        return"
    yield "    fi"
    yield '    case "$words[2] $words[CURRENT-1]" in'
    for name, (_, options) in commands.items():
        for option in (it for it in options if it.choices):
            yield f'        "{name} {option.option_strings[-1]}") compadd -- {_choices(option)}; return ;;'
    yield "    esac"
    yield '    [[ "$words[CURRENT]" == -* ]] || { _files; return; }'
    yield '    case "$words[2]" in'
    for name, (_, options) in commands.items():
        descriptions = " ".join(described(text, _short_help(it)) for it in options for text in it.option_strings)
        yield f"        {name}) words_of_it=({descriptions}) ;;"
    yield "    esac"
    yield "    _describe -o option words_of_it"
    yield "}"
    yield 'if [ "$funcstack[1]" = "_aioraft" ]; then _aioraft "$@"; else compdef _aioraft aioraft; fi'


def _fish(commands: _Commands) -> Iterator[str]:
    for name, (summary, options) in commands.items():
        yield f"complete -c aioraft -f -n __fish_use_subcommand -a {name} -d {_quoted(summary)}"
        for it in options:
            flags = " ".join(f"-l {text[2:]}" if text[:2] == "--" else f"-s {text[1:]}" for text in it.option_strings)
            value_flags = "" if it.nargs == 0 else f" -x -a '{_choices(it)}'" if it.choices else " -r"
            condition = f"'__fish_seen_subcommand_from {name}'"
            yield f"complete -c aioraft -n {condition} {flags}{value_flags} -d {_quoted(_short_help(it))}"


_SCRIPTS: Final = {"bash": _bash, "fish": _fish, "zsh": _zsh}

_COMPLETION = Subcommand(
    name="completion",
    summary="print a script that completes commands and options in your shell",
    description="""\
Prints a script that completes commands, options and files in your shell:

  source <(aioraft completion bash)     in ~/.bashrc, or in ~/.zshrc with zsh
  aioraft completion fish | source      in ~/.config/fish/config.fish
""",
    add_arguments=_completion_arguments,
    run=_print_completion,
)

COMMANDS = (_COMPLETION,)

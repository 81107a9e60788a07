"""*Commands* are the requests that change the leader or the members, take a snapshot, retry a job, or read values.
They need the `Token` of `Admin`.
"""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final, cast

from .._binding._cluster._calls import Calls
from .._binding._cluster._changes import AddLearner, Change, Demote, Promote, Remove, UpdateMember
from .._binding._cluster._node import Node
from .._binding._errors import ConfigError, MembershipError, RaftError, SnapshotError, TransferError, safe_repr
from ._messages import BODY_MAX, IS_CLIENT_MESSAGE, Answer, Request, json_answer, text_answer
from ._object_endpoints import read_rows, retry_job
from ._token import Token


async def answer_command(node: Calls[Any], request: Request, token: Token | None) -> Answer:
    """Carry out the command `request.path`, one of `COMMANDS`, if the request has the token."""
    if token is None:
        return text_answer(403, "commands are disabled: pass token= to the admin application to enable them")
    if not token.matches(request.headers):
        return text_answer(401, token.refusal, WWW_Authenticate="Bearer")
    if not isinstance(node, Node):
        return text_answer(409, IS_CLIENT_MESSAGE)
    try:
        arguments = await _read_arguments(request)
        return json_answer(200, await node._on_own_loop(lambda: COMMANDS[request.path](node, arguments)))
    except ValueError as error:  # this includes ConfigError and invalid JSON
        return text_answer(400, str(error))
    except RecursionError:  # raised by the JSON parser, or by the checks of the parsed value
        return text_answer(400, "the body's lists or objects are nested too deeply")
    except TimeoutError as error:
        return _failed_command(504, error)
    except (MembershipError, TransferError, SnapshotError) as error:
        return _failed_command(409, error)
    except RaftError as error:
        return _failed_command(503, error)


async def _transfer(node: Node[Any], arguments: dict[str, Any]) -> dict[str, Any]:
    return {"leader": await node.transfer_leader(**_allow_only(arguments, "to"))}


async def _snapshot(node: Node[Any], arguments: dict[str, Any]) -> dict[str, Any]:
    return {"index": await node.snapshot(timeout=node.config.membership_timeout, **_allow_only(arguments))}


async def _change_members(node: Node[Any], arguments: dict[str, Any]) -> dict[str, Any]:
    if not isinstance(_allow_only(arguments, "changes", "force").get("changes"), list):
        raise ConfigError('the body must have the form {"changes": [{"promote": 4}, ...]}')
    if not isinstance(force := arguments.get("force", False), bool):
        raise ConfigError("force must be true or false")
    done = await node.change_members(map(_parse_change, arguments["changes"]), force=force)
    return {"index": done.index, "ids": done.ids, "members": sorted(done.members)}


COMMANDS: Final[Mapping[str, Callable[[Node[Any], dict[str, Any]], Awaitable[dict[str, Any]]]]] = {
    "leader": _transfer,
    "members": _change_members,
    "snapshot": _snapshot,
    "rows": lambda node, it: read_rows(node, _allow_only(it, "object", "group", "part", "prefix", "start", "limit")),
    "retry": lambda node, it: retry_job(node, _allow_only(it, "object", "group", "id")),
}
"""The commands, by their paths. They need POST, which also keeps keys out of caches and access logs."""


def _parse_change(change: Any) -> Change:
    """Parse a change of a member. Unknown keys are an error."""
    match change:
        case {"add": id, "address": address, **rest} if rest.keys() <= {"metadata"}:
            return AddLearner(id, address, change.get("metadata"))
        case {"update": id, **rest} if rest.keys() <= {"address", "metadata"}:
            return UpdateMember(id, change.get("address"), change.get("metadata"))
        case {"promote": id, **rest} if not rest:
            return Promote(id)
        case {"demote": id, **rest} if not rest:
            return Demote(id)
        case {"remove": id, **rest} if not rest:
            return Remove(id)
        case _:
            raise ConfigError(
                f'{safe_repr(change)} is not a membership change: use {{"add": id, "address": "host:port"}}, '
                '{"promote": id}, {"demote": id}, {"remove": id} or {"update": id, "address": '
                '"host:port"}; "add" and "update" also accept "metadata"'
            )


async def _read_arguments(request: Request) -> dict[str, Any]:
    if len(body := await request.read_body()) > BODY_MAX:
        raise ConfigError(f"the body is longer than {BODY_MAX} bytes")
    arguments: Any = json.loads(body or b"{}")
    if not isinstance(arguments, dict):
        raise ConfigError("the body must be a JSON object, or empty")
    return cast("dict[str, Any]", arguments)


def _allow_only(arguments: dict[str, Any], *names: str) -> dict[str, Any]:
    unknown = sorted(set(arguments) - set(names))
    if unknown:
        raise ConfigError(f"{', '.join(unknown)}: this command takes {' and '.join(names) or 'no arguments'}")
    return arguments


def _failed_command(status: int, error: BaseException) -> Answer:
    outcome = error.outcome if isinstance(error, RaftError) else None
    return json_answer(status, {"error": str(error), "outcome": None if outcome is None else outcome.value})

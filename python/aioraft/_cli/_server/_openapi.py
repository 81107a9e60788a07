"""Describes the HTTP routes of `aioraft serve` in /openapi.json, from which programs generate clients and tests."""

from __future__ import annotations

import typing
from collections.abc import Mapping
from operator import eq, ge, gt, le, lt, ne
from typing import Any, Final, cast

import msgspec

import aioraft
from aioraft._binding._codec._values import plain_types
from aioraft.objects import Replicated
from aioraft.objects._classes._signature import Signature

INT_MIN: Final = -(2**63)
INT_MAX: Final = 2**63 - 1
"""The range of arguments that are whole numbers."""

PAGE_MAX: Final = 10_000
"""The maximum number of keys on one page."""

CALLS_MAX: Final = 128
"""The most comparisons of a transaction, and the most calls in each of its branches."""

RELATIONS: Final = {"==": eq, "!=": ne, "<": lt, "<=": le, ">": gt, ">=": ge}

_TEXT: Final = {"type": "string"}
_FLAG: Final = {"type": "boolean"}
_SECONDS: Final = {"type": "number", "exclusiveMinimum": 0}
_ERROR: Final = {"$ref": "#/components/responses/Error"}
_NO_CONTENT: Final = {"204": {"description": "Done."}}


def public_methods(target: Replicated) -> tuple[dict[str, Signature], dict[str, Signature]]:
    """Return the commands of an object, in their newest version, and its queries."""
    schema = target._schema()
    commands = {name: next(iter(versions.values())) for name, versions in schema.commands.items()}
    return _without_private(commands), _without_private(schema.queries)


def _without_private(signatures: Mapping[str, Signature]) -> dict[str, Signature]:
    return {name: signature for name, signature in signatures.items() if not name.startswith("_")}


def duration_arguments(signature: Signature) -> set[str]:
    """Return the names of the arguments that are durations. In the built-in objects, every float is one."""
    types = {name: plain_types(hint) for name, hint in signature.hints.items()}
    return {name for name, taken in types.items() if float in taken and str not in taken}  # `Any` includes str


def describe(objects: Mapping[str, Replicated], admin: str, *, has_token: bool) -> dict[str, Any]:
    """Return the OpenAPI description of a node with these objects."""
    security: dict[str, Any] = {"security": [{"token": []}]} if has_token else {}
    list_objects = security | _operation("The types of the objects, by name.", _json_content({}))
    paths = {**_describe_keys(security), "/objects": {"get": list_objects}}
    paths["/transaction"] = {"post": security | _describe_transaction(objects)}
    for name, target in objects.items():
        commands, queries = public_methods(target)
        paths |= {
            f"/objects/{name}/{it}": {"post": security | _describe_command(signature)}
            for it, signature in commands.items()
        }
        paths |= {
            f"/objects/{name}/{it}": {"get": security | _describe_query(signature)} for it, signature in queries.items()
        }
    return {
        "openapi": "3.1.0",
        "info": {"title": "aioraft serve", "version": aioraft.__version__},
        "paths": paths | _describe_admin(admin),
        "components": {
            "responses": {
                "Error": {
                    "description": "After 503 and 507 nothing has changed; after 504 a change may have been made.",
                    "content": {
                        "application/json": {"schema": {"$ref": "#/components/schemas/Error"}},
                        "text/plain": {"schema": _TEXT},
                    },
                }
            },
            "schemas": {
                "Error": {
                    "type": "object",
                    "properties": {
                        "error": {"type": "string", "description": "What happened, and what to do."},
                        "outcome": {"enum": [it.value for it in aioraft.Outcome]},
                    },
                    "required": ["error"],
                },
            },
            **({"securitySchemes": {"token": {"type": "http", "scheme": "bearer"}}} if has_token else {}),
        },
    }


def _describe_keys(security: Mapping[str, Any]) -> dict[str, Any]:
    key = {"name": "key", "in": "path", "required": True, "schema": {"type": "string", "minLength": 1}}
    text = {"text/plain": {"schema": _TEXT}}
    list_parameters = [
        _parameter("prefix", _TEXT, "Only keys with this prefix."),
        _parameter(
            "limit", {"type": "integer", "minimum": 1, "maximum": PAGE_MAX}, "The page size; see the Link header."
        ),
        _parameter("after", _TEXT, "Only keys after this one."),
        _parameter("values", _FLAG, "false: only the keys, as an array."),
        _stale_parameter(),
    ]
    # In the URL, each property is a parameter: `?expected=VALUE` or `?absent`.
    condition = {
        "type": "object",
        "properties": {"expected": _TEXT, "absent": _FLAG},
        "additionalProperties": False,
        "maxProperties": 1,
    }
    put_parameters = [
        _parameter("ttl", _SECONDS, "The key is deleted after this time in seconds."),
        _parameter("condition", condition, "Write only if the value is `expected`; with `absent`, only a new key."),
    ]
    values = {"anyOf": [{"type": "object", "additionalProperties": _TEXT}, {"type": "array", "items": _TEXT}]}
    return {
        "/keys": {
            "get": {**security, **_operation("Keys and values.", _json_content(values)), "parameters": list_parameters}
        },
        "/keys/{key}": {
            "parameters": [key],
            "get": {**security, **_operation("A value.", text), "parameters": [_stale_parameter()]},
            "put": {
                **security,
                "summary": "Write a value.",
                "parameters": put_parameters,
                "requestBody": {"content": text},  # without a body, the value is empty
                "responses": {**_NO_CONTENT, "default": _ERROR},
            },
            "delete": {**security, "summary": "Remove a key.", "responses": {**_NO_CONTENT, "default": _ERROR}},
        },
    }


def _describe_transaction(objects: Mapping[str, Replicated]) -> dict[str, Any]:
    def calls(*, compares: bool) -> dict[str, Any]:
        options: list[dict[str, Any]] = []
        for name, target in objects.items():
            commands, queries = public_methods(target)
            for method, signature in (queries if compares else commands | queries).items():
                fields = {"object": {"const": name}, "call": {"const": method}, "with": _arguments_schema(signature)}
                required = ["object", "call", *(["with"] if signature.required else [])]
                if compares:
                    fields, required = fields | {"is": {"enum": [*RELATIONS]}, "value": {}}, [*required, "value"]
                options.append(_record_schema(fields, required))
        return {"type": "array", "items": {"anyOf": options}, "maxItems": CALLS_MAX}

    branch = calls(compares=False)
    once = {"key": {**_TEXT, "minLength": 1}, "fingerprint": _TEXT}
    body = _record_schema({"if": calls(compares=True), "then": branch, "else": branch, **once}, [])
    answer = _record_schema({"succeeded": _FLAG, "results": {"type": "array"}}, ["succeeded", "results"])
    summary = "Atomically run the calls in `then` if all comparisons hold, and otherwise the calls in `else`."
    return {**_operation(summary, _json_content(answer)), "requestBody": {"content": _json_content(body)}}


def _describe_admin(mount: str) -> dict[str, Any]:
    text = {"text/plain": {"schema": _TEXT}}
    return {
        f"{mount}healthz": {"get": _operation("The process is running, and its node has not stopped.", text)},
        f"{mount}readyz": {"get": _operation("There is a leader, and this node has caught up.", text)},
        f"{mount}status": {"get": _operation("The status of this node.", _json_content({"type": "object"}))},
        f"{mount}metrics": {"get": _operation("Metrics for Prometheus.", text)},
    }


def _record_schema(fields: Mapping[str, Any], required: list[str]) -> dict[str, Any]:
    schema: dict[str, Any] = {"type": "object", "properties": fields, "additionalProperties": False}
    return schema | {"required": required} if required else schema


def _arguments_schema(signature: Signature) -> dict[str, Any]:
    return _record_schema(
        {name: _body_argument_schema(signature, name) for name in signature.hints}, signature.required
    )


def _describe_command(signature: Signature) -> dict[str, Any]:
    arguments = _arguments_schema(signature)
    return {
        **_operation(_summary(signature), _json_content(_schema(signature.hint))),
        "requestBody": {"content": _json_content(arguments), "required": bool(signature.required)},
    }


def _body_argument_schema(signature: Signature, name: str) -> Any:
    if name not in duration_arguments(signature):
        return _schema(signature.hints[name])
    default = signature.defaults.get(name)
    return _SECONDS if default else {"anyOf": [_SECONDS, {"const": default}]}


def _describe_query(signature: Signature) -> dict[str, Any]:
    parameters = [
        {"name": name, "in": "query", "required": name in signature.required, "schema": _url_argument_schema(hint)}
        for name, hint in signature.hints.items()
    ]
    return {
        **_operation(_summary(signature), _json_content(_schema(signature.hint))),
        "parameters": [*parameters, _stale_parameter()],
    }


def _summary(signature: Signature) -> str:
    return (signature.function.__doc__ or signature.what).strip().splitlines()[0]


def _operation(summary: str, content: Mapping[str, Any]) -> dict[str, Any]:
    return {"summary": summary, "responses": {"200": {"description": summary, "content": content}, "default": _ERROR}}


def _json_content(schema: Mapping[str, Any]) -> dict[str, Any]:
    return {"application/json": {"schema": schema}}


def _parameter(name: str, schema: Mapping[str, Any], description: str) -> dict[str, Any]:
    flag_fields = {"allowEmptyValue": True} if schema is _FLAG else {}  # `?stale` alone
    return {"name": name, "in": "query", "schema": schema, "description": description, **flag_fields}


def _stale_parameter() -> dict[str, Any]:
    return _parameter("stale", _FLAG, "Stale read: return this node's applied state without waiting for a quorum.")


def _url_argument_schema(hint: Any) -> Any:
    """Return the schema of an argument in the URL, where a missing parameter stands for null."""
    schema = _schema(hint)
    return next((one for one in schema.get("anyOf", ()) if one != {"type": "null"}), schema)


def _schema(hint: Any) -> Any:
    """Return the schema of a type, with the range of its whole numbers."""
    kind, parts = typing.get_origin(hint) or hint, typing.get_args(hint)
    if _has_named_fields(hint):  # it is sent as an object
        fields = {name: _schema(it) for name, it in typing.get_type_hints(kind).items()}
        return {"type": "object", "properties": fields, "required": [*fields]}
    if any(map(_has_named_fields, parts)):
        return {"type": "array", "items": _schema(parts[0])} if kind is list else {"anyOf": [*map(_schema, parts)]}
    return _with_integer_bounds(msgspec.json.schema(hint))


def _has_named_fields(hint: Any) -> bool:
    return hasattr(typing.get_origin(hint) or hint, "_fields")


def _with_integer_bounds(schema: Any) -> Any:
    if isinstance(schema, list):
        return [_with_integer_bounds(one) for one in cast("list[object]", schema)]
    if not isinstance(schema, dict):
        return schema
    fields = cast("dict[str, Any]", schema)
    limits = {"minimum": INT_MIN, "maximum": INT_MAX} if fields.get("type") == "integer" else {}
    return {key: _with_integer_bounds(value) for key, value in fields.items()} | limits

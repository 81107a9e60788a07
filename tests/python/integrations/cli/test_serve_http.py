"""The HTTP API of `aioraft serve`, with a node in the test's own process."""

from __future__ import annotations

import asyncio
import dataclasses
import json
import random
import urllib.parse
from collections.abc import AsyncIterator
from typing import Any

import jsonschema  # it has no types
import pytest
import pytest_asyncio
from aiohttp import ClientSession, web
from aiohttp.test_utils import TestClient, TestServer
from aiohttp.typedefs import Handler
from yarl import URL

import aioraft
from aioraft._cli._server import _node as _serve_node
from aioraft._cli._server._app import make_app
from aioraft._cli._server._objects import _encode_result, make_objects
from aioraft._cli._server._settings import Http
from aioraft.objects import Dict
from aioraft.testing import TEST_CONFIG
from tests.support.processes import make_random, reserved_addresses

pytestmark = pytest.mark.asyncio

KINDS = {"hits": "Counter", "flags": "Dict", "steps": "List", "jobs": "Queue", "names": "Set"}


class Served:
    """An HTTP client of the served node."""

    def __init__(self, client: TestClient[Any, Any]) -> None:
        self._client = client

    async def call(self, method: str, path: str, body: str | bytes | None = None, **headers: str) -> tuple[int, Any]:
        """Return the status and the body. A JSON body is decoded."""
        async with self._client.request(method, URL(path, encoded=True), data=body, headers=headers) as answer:
            text = await answer.text()
            return answer.status, json.loads(text) if answer.content_type == "application/json" else text

    @property
    def origin(self) -> str:
        """The `Origin` header that a browser sends from this server's own pages."""
        return str(self._client.make_url("/").origin())

    async def get_with_next(self, path: str) -> tuple[Any, str]:
        """Return the items of a page, and the URL of the next page."""
        async with self._client.get(URL(path, encoded=True)) as answer:
            return await answer.json(), answer.headers.get("Link", "").partition(">")[0][1:]


@pytest_asyncio.fixture
async def served() -> AsyncIterator[Served]:
    objects = make_objects(KINDS)
    node = aioraft.Node[Any](id=1, members={1: "127.0.0.1:0"}, data_dir=None, objects=objects, config=TEST_CONFIG)
    app = make_app(node, objects, None, is_local=True)
    async with node, TestClient(TestServer(app), headers={"Accept": "application/json"}) as client:
        await node.ready()
        yield Served(client)


async def test_pages_and_keys_without_values(served: Served) -> None:
    for key in ("page/b", "page/ä&=", "page/a", "other"):
        assert await served.call("PUT", f"/keys/{urllib.parse.quote(key)}", key.upper()) == (204, "")
    assert await served.call("GET", "/keys?prefix=page/&values=false") == (200, ["page/a", "page/b", "page/ä&="])
    first, url = await served.get_with_next("/keys?prefix=page/&limit=2")
    assert first == {"page/a": "PAGE/A", "page/b": "PAGE/B"}
    assert await served.get_with_next(url) == ({"page/ä&=": "PAGE/Ä&="}, "")


async def test_no_page_of_another_site_changes_anything(served: Served) -> None:
    assert await served.call("PUT", "/keys/a", "1") == (204, "")
    for origin in ("https://other.example", "null"):
        status, said = await served.call("POST", "/objects/keys/clear", Origin=origin)
        assert (status, "is not allowed to make changes" in said["error"]) == (403, True)
    assert await served.call("GET", "/keys/a", Origin="https://other.example") == (200, "1")
    status, _ = await served.call("POST", "/objects/keys/clear", Origin=served.origin)
    assert (status, await served.call("GET", "/keys?values=false")) == (200, (200, []))


async def test_results_of_types_that_json_lacks_are_encoded() -> None:
    assert json.loads(_encode_result({(1, 2): b"x"})) == {"$dict": [[[1, 2], {"$bytes": "eA=="}]]}
    assert json.loads(_encode_result({(1, 2)})) == [[1, 2]]


async def test_a_body_that_does_not_match_its_content_encoding_gets_400(served: Served) -> None:
    status, said = await served.call("PUT", "/keys/a", b"no gzip", **{"Content-Encoding": "gzip"})
    assert (status, "does not match its headers" in said["error"]) == (400, True)


async def test_deep_json_and_a_wrong_host_get_400(served: Served) -> None:
    for levels in (101, 900, 100_000):
        assert (await served.call("POST", "/objects/steps/append", f'{{"item": {"[" * levels}{"]" * levels}}}'))[
            0
        ] == 400
    for host in ("127.0.0.1:99999", "127.0.0.1:x", "[x]", ""):
        for path in ("/keys", "/raft/status", "/nowhere"):
            assert (await served.call("GET", path, Host=host))[0] in (400, 403), (host, path)


@pytest.mark.slow
async def test_every_key_that_a_client_can_put_is_read_and_deleted_over_http() -> None:
    node = aioraft.Node[Any](
        id=1, members={1: "127.0.0.1:0"}, data_dir=None, objects=make_objects({}), config=TEST_CONFIG
    )
    app, keys = make_app(node, node.objects, None, is_local=True), Dict[str].on(node, "keys")
    async with node, _serve_node._http_server(node, app, Http(listen="127.0.0.1:0")) as url, ClientSession() as session:
        for key in ("", "a\nb", "a\n", "\0", ".", "..", "a/../b", "/a//", "%2F", "%", "?#+ {}", "ä" * 100_000):
            await keys.put(key, "found")
            address = URL(f"{url}/keys/{urllib.parse.quote(key, safe='')}", encoded=True)
            async with session.get(address) as found, session.delete(address) as deleted:
                assert (found.status, deleted.status, await keys.size()) == (200, 204, 0), key[:20]


async def test_boolean_query_parameters_are_parsed_by_their_value(served: Served) -> None:
    for number, flag in enumerate(("false", "False", "0")):
        assert await served.call("PUT", f"/keys/flag?absent={flag}", str(number)) == (204, "")
    assert await served.call("GET", "/keys/flag?stale=true") == (200, "2")
    status, said = await served.call("GET", "/keys/flag?stale=maybe")
    assert (status, said["error"]) == (400, "stale=maybe: it must be true or false")


async def test_a_job_is_taken_and_done(served: Served) -> None:
    assert await served.call("POST", "/objects/jobs/put", '{"item": {"resize": 1}}') == (200, None)
    status, job = await served.call("POST", "/objects/jobs/take", '{"lease": 60}')
    assert (status, job["item"]) == (200, {"resize": 1})
    assert await served.call("GET", f"/objects/jobs/attempts?lease={job['lease']}") == (200, 1)
    assert await served.call("POST", "/objects/jobs/done", json.dumps({"lease": job["lease"]})) == (200, True)
    assert await served.call("POST", "/objects/jobs/take") == (200, None)


async def test_whole_floats_count_as_integers_and_values_may_be_negative(served: Served) -> None:
    assert await served.call("POST", "/objects/hits/add", '{"n": 5.0}') == (200, 5)
    for value in (0, -1, [10.5]):  # unlike a duration, a value may be zero or negative
        body = json.dumps({"key": "a", "expected": value, "value": value})
        assert await served.call("POST", "/objects/flags/compare_and_set", body) == (200, False)


async def test_a_request_that_waits_for_a_majority_does_not_block_shutdown(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_serve_node, "DRAIN_S", 0.1)
    config = dataclasses.replace(TEST_CONFIG, close_timeout=0.1, propose_timeout=3600)
    asked = asyncio.Event()

    @web.middleware
    async def note(request: web.Request, handler: Handler) -> web.StreamResponse:
        asked.set()
        return await handler(request)

    with reserved_addresses(2) as members:  # only node 1 runs
        node = aioraft.Node[Any](id=1, members=members, data_dir=None, objects=make_objects({}), config=config)
        app = make_app(node, node.objects, None, is_local=True)
        app.middlewares.append(note)
        async with ClientSession() as session:
            async with node, _serve_node._http_server(node, app, Http(listen="127.0.0.1:0")) as url:
                put = asyncio.create_task(session.put(f"{url}/keys/a", data=b"1"))
                await asked.wait()
            async with await put as answer:
                assert (answer.status, "closed" in await answer.text()) == (503, True)


async def test_an_unknown_outcome_is_explained_in_terms_of_http() -> None:
    @web.middleware
    async def pass_deadline(request: web.Request, handler: Handler) -> web.StreamResponse:
        # The server must replace this message: HTTP users would take its `key`, an idempotency key, for one in /keys.
        raise aioraft.OutcomeUnknownError("only a proposal with a `key` can be repeated")

    node = aioraft.Node[Any](id=1, members={1: "127.0.0.1:0"}, data_dir=None, objects=make_objects({}))
    app = make_app(node, node.objects, None, is_local=True)
    app.middlewares.append(pass_deadline)
    async with TestClient(TestServer(app)) as client, client.put("/keys/a", data=b"1") as answer:
        assert (answer.status, "retry only if it is idempotent" in await answer.text()) == (504, True)


@pytest.mark.parametrize(
    ("path", "body", "status", "said"),
    [
        ("hits/add", '{"n": 5.5}', 400, "Expected `int`, got `float`"),
        ("hits/add", '{"n": 9223372036854775808}', 400, "n = 9223372036854775808: it must be an integer from -92"),
        ("jobs/put", '{"item": [9223372036854775808000]}', 409, "can't serialize ints"),
        ("jobs/take", "\f", 400, "the body is not JSON"),
        ("hits/add", '{"m": 5}', 400, "there is no argument 'm': Counter.add takes n"),
        ("hits/add", '{"n": "5"}', 400, "Expected `int`, got `str`"),
        ("hits/add", '{"n": 1e400}', 400, "the body is not JSON"),
        ("hits/add", "[5]", 400, "the body must be a JSON object of arguments"),
        ("hits/add", "{", 400, "the body is not JSON"),
        ("hits/set", "{}", 400, "total is missing: Counter.set takes total"),
        ("jobs/take", '{"lease": 0}', 400, "lease = 0: it must be a positive number of seconds"),
        ("flags/put", '{"key": "a", "value": 1, "ttl": -1}', 400, "ttl = -1: it must be a positive number of seconds"),
        ("steps/set", '{"index": 5, "item": 1}', 409, "the list has no item at 5"),
        ("misses/add", None, 404, "there is no POST /objects/misses/add"),
        ("hits/value", None, 405, "there is no POST /objects/hits/value"),
    ],
)
async def test_invalid_requests_get_errors_in_json(
    served: Served, path: str, body: str | None, status: int, said: str
) -> None:
    answered, answer = await served.call("POST", f"/objects/{path}", body)
    assert (answered, said in answer["error"]) == (status, True), answer


@pytest.mark.slow
async def test_the_server_matches_its_openapi_description(served: Served) -> None:
    """Generate requests from `/openapi.json`: the server must accept the valid ones, and refuse the others."""
    status, description = await served.call("GET", "/openapi.json")
    assert status == 200
    errors = jsonschema.Draft202012Validator(description["components"]["schemas"]["Error"])
    rng = make_random()
    for path, operations in description["paths"].items():
        for method in ("GET", "PUT", "POST", "DELETE", "PATCH"):
            operation = operations.get(method.lower())
            if operation is None:
                status, said = await served.call(method, path.replace("{key}", "a"))
                assert status == 405, (method, path, said)
                errors.validate(said)
                continue
            content = operation["responses"].get("200", {}).get("content", {}).get("application/json")
            for is_right in (True, True, True, True, path.startswith("/raft/")):  # /raft/ ignores unknown parameters
                url, body = request_for(path, operation, rng, is_right=is_right)
                status, said = await served.call(method, url, body)
                assert status in ((200, 204, 404, 409, 422) if is_right else (400,)), (method, url, body, status, said)
                if status >= 400:
                    errors.validate(said)
                elif content is not None:
                    jsonschema.validate(said, content["schema"])


def request_for(path: str, operation: dict[str, Any], rng: random.Random, *, is_right: bool) -> tuple[str, str | None]:
    """Return a URL and a body, which match the description only if `is_right` is true."""
    asked = {
        one["name"]: some(one["schema"], rng)
        for one in operation.get("parameters", ())
        if one.get("required") or rng.random() < 0.5
    }
    asked.update(asked.pop("condition", {}))  # an object whose properties are parameters
    content = operation.get("requestBody", {}).get("content", {})
    body = "grün" if content else None
    if "application/json" in content:
        given = {name: some(one, rng) for name, one in content["application/json"]["schema"]["properties"].items()}
        body = json.dumps(given if is_right else given | {"unheard-of": 1})
    elif not is_right:
        asked["unheard-of"] = 1
    said = {name: str(value).lower() if isinstance(value, bool) else value for name, value in asked.items()}
    return path.replace("{key}", rng.choice(["a", "a%2Fb", "%00%E2%82%AC"])) + f"?{urllib.parse.urlencode(said)}", body


def some(schema: dict[str, Any], rng: random.Random) -> Any:
    """Return a value that a schema allows, often a boundary value."""
    if "anyOf" in schema:
        return some(rng.choice(schema["anyOf"]), rng)
    if "enum" in schema:
        return rng.choice(schema["enum"])
    if "const" in schema:
        return schema["const"]
    match schema.get("type"):
        case "integer":
            return rng.choice([schema["minimum"], schema["maximum"], max(1, schema["minimum"])])
        case "number":
            return rng.choice([0.5, 3, 1e300])
        case "boolean":
            return rng.random() < 0.5
        case "string":
            return rng.choice(["", "a", "\0 €/?&", "𝄞" * 50][schema.get("minLength", 0) :])
        case "null":
            return None
        case "array":
            return [some(schema.get("items", {}), rng) for _ in range(rng.randrange(3))]
        case "object" if "properties" in schema:
            names = rng.sample([*schema["properties"]], bool(schema["properties"])) + schema.get("required", [])
            return {name: some(schema["properties"][name], rng) for name in names}
        case "object":
            return {name: some(schema.get("additionalProperties") or {}, rng) for name in ("", "b")}
        case _:
            return rng.choice([None, 1.5, -(2**63), 2**70, "text", [1, ["2"]], {"a": {"b": True}}])


async def test_a_key_of_a_transaction_serves_only_its_own_request(served: Served) -> None:
    async def add(n: int, **more: str) -> tuple[int, Any]:
        body = {"then": [{"object": "hits", "call": "add", "with": {"n": n}}], "key": "k", **more}
        return await served.call("POST", "/transaction", json.dumps(body))

    assert await add(1) == await add(1, fingerprint="body") == (200, {"succeeded": True, "results": [1]})
    assert (await add(8))[0] == 422


async def test_a_transaction_compares_and_then_takes_one_branch(served: Served) -> None:
    def call(name: str, method: str, **arguments: object) -> dict[str, object]:
        return {"object": name, "call": method, "with": arguments}

    async def post(body: object) -> tuple[int, Any]:
        return await served.call("POST", "/transaction", json.dumps(body))

    put = call("keys", "put", key="owner", value="ada")
    body = {
        "if": [call("keys", "get", key="owner") | {"value": None}, call("hits", "value") | {"is": "<", "value": 9}],
        "then": [put, call("hits", "add", n=2)],
        "else": [call("keys", "get", key="owner")],
    }
    assert (await post({"then": [put, call("steps", "set", index=0, item=1)]}))[0] == 409
    for wrong in (call("hits", "sub"), call("hats", "add"), call("hits", "add", n="1"), call("hits", "add", m=1), 5):
        assert (await post({"then": [put], "else": [wrong]}))[0] == 400
    assert (await post({"iff": body["if"], "then": [put]}))[0] == 400
    for _ in range(2):
        assert await post({**body, "key": "r1"}) == (200, {"succeeded": True, "results": [None, 2]})
    assert await post(body) == (200, {"succeeded": False, "results": ["ada"]})


async def test_a_placeholder_opens_nothing_and_the_node_keeps_serving(caplog: pytest.LogCaptureFixture) -> None:
    objects = make_objects({})
    node = aioraft.Node[Any](id=1, members={1: "127.0.0.1:0"}, data_dir=None, objects=objects, config=TEST_CONFIG)
    app = make_app(node, objects, "${STORE_TOKEN}", is_local=True)
    assert "http.token is a placeholder" in caplog.text
    async with node, TestClient(TestServer(app), headers={"Authorization": "Bearer ${STORE_TOKEN}"}) as client:
        await node.ready()
        refusal = await client.put("/keys/price", data="0")
        assert (refusal.status, "placeholder" in await refusal.text()) == (401, True)
        assert (await client.get("/raft/readyz")).status == 200

"""A chat that survives its machines: run `python examples/chat.py 1`, and 2 and 3 in other terminals.

Open http://127.0.0.1:8081/lobby and http://127.0.0.1:8082/lobby, or any other room. Repeat a command for one more
worker on that port (not on Windows). Kill or freeze any process: no message is lost or repeated. There is no login.
"""

import asyncio
import contextlib
import dataclasses
import sys

from aiohttp import web

import aioraft
import aioraft.aiohttp
from aioraft.objects import Subscription, Topic

MEMBERS = {1: "127.0.0.1:7401", 2: "127.0.0.1:7402", 3: "127.0.0.1:7403"}
MISSED = 4410  # the code with which a websocket closes if its position is too old
PAGE = """<!doctype html>
<html lang="en">
<meta charset="utf-8">
<title>Chat</title>
<ul></ul>
<form>
  <input name="author" aria-label="Name" placeholder="Name" required maxlength="50">
  <input name="text" aria-label="Message" placeholder="Message" required maxlength="2000">
  <button>Send</button>
</form>
<script>
const [form] = document.forms, list = document.querySelector("ul");
form.onsubmit = async event => {
  event.preventDefault();
  const body = new URLSearchParams([...new FormData(form), ["id", crypto.getRandomValues(new Uint32Array(4))]]);
  form.elements.text.value = "";
  const send = () => fetch(location.pathname, {method: "POST", body, signal: AbortSignal.timeout(10000)});
  while (!await send().then(answer => answer.status < 500, () => false)) {  // the id makes a repeat harmless
    await new Promise(done => setTimeout(done, 1000));
  }
};
function listen(after) {
  const socket = new WebSocket(`${location.origin.replace("http", "ws")}${location.pathname}/live?after=${after}`);
  let silence = setTimeout(again, 10000);
  function again(closed) {
    clearTimeout(silence);
    socket.onmessage = socket.onclose = null;
    socket.close();
    if (closed?.code === 4410) location.reload();
    else setTimeout(listen, 1000, after);
  }
  socket.onclose = again;
  socket.onmessage = ({data}) => {
    clearTimeout(silence);
    silence = setTimeout(again, 10000);
    if (!data) return;
    const {position, author, text} = JSON.parse(data), line = document.createElement("li");
    line.textContent = `${author}: ${text}`;  // innerHTML would run what users write
    list.append(line);
    after = position;
  };
}
listen("");
</script>
"""


@dataclasses.dataclass
class Line:
    author: str
    text: str


number = int(sys.argv[1])
lines = Topic[Line](keep=100_000)
node = aioraft.Node.from_env(objects={"lines": lines}, id=number, members=MEMBERS, data_dir=f"data/chat-{number}")
routes = web.RouteTableDef()
ROOM = r"/{room:\w{1,50}}"


@routes.get(ROOM)
async def page(_: web.Request) -> web.Response:
    return web.Response(text=PAGE, content_type="text/html")


@routes.post(ROOM)
async def say(request: web.Request) -> web.Response:
    match dict(await request.post()):
        case {"id": str(id), "author": str(author), "text": str(text)} if id and len(author + text) <= 2050:
            await aioraft.using(lines, key=id).publish(Line(author, text), subject=request.match_info["room"])
            return web.Response(status=204)  # a majority of the nodes has it on disk
    raise web.HTTPBadRequest(text="A message has an id, an author and a text.")


@routes.get(ROOM + "/live")
async def live(request: web.Request) -> web.WebSocketResponse:
    """Send the room's messages after the browser's last one, which it may have got from any worker."""
    try:
        messages = lines.subscribe(request.match_info["room"], after=request.query.get("after", ""))
    except ValueError:
        raise web.HTTPBadRequest(text="`after` is the position of a message.") from None
    socket = web.WebSocketResponse()
    await socket.prepare(request)
    async with contextlib.aclosing(messages), asyncio.TaskGroup() as tasks:
        sending = tasks.create_task(send(messages, socket))
        async for _ in socket:  # until it closes
            pass
        sending.cancel()
    return socket


async def send(messages: Subscription[Line], socket: web.WebSocketResponse) -> None:
    with contextlib.suppress(ConnectionError, StopAsyncIteration):
        while not socket.closed:
            try:
                async with asyncio.timeout(5):
                    message = await anext(messages)
            except TimeoutError:
                await socket.send_str("")  # by silence, the browser notices a frozen worker
            except aioraft.MissedMessagesError:
                await socket.close(code=MISSED)
            else:
                await socket.send_json({"position": message.position, **dataclasses.asdict(message.value)})


app = web.Application()
app.add_routes(routes)
aioraft.aiohttp.setup(app, node)  # the node starts and closes with the service
web.run_app(app, host="127.0.0.1", port=8080 + number, reuse_port=sys.platform != "win32", shutdown_timeout=2)

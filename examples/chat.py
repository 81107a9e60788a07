"""A chat whose rooms survive their machine: run `python examples/chat.py 1`, and 2 and 3 in other terminals.

Open http://127.0.0.1:8081/lobby and http://127.0.0.1:8082/lobby, or any other room. Kill one of the processes: the
others have every message, and the chat continues there. There is no login: every visitor can write.
"""

import contextlib
import sys
from typing import NamedTuple

from aiohttp import web

import aioraft
import aioraft.aiohttp
from aioraft.objects import wait_until

MEMBERS = {1: "127.0.0.1:7401", 2: "127.0.0.1:7402", 3: "127.0.0.1:7403"}
ROOMS_MAX = 100  # each room costs every node some work, even without messages
MESSAGES_MAX = 1000  # for each room; older messages are removed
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
  try {
    const answer = await fetch(location.pathname, {method: "POST", body: new URLSearchParams(new FormData(form))});
    if (!answer.ok) throw await answer.text();
    form.elements.text.value = "";
  } catch (problem) { alert(problem); }
};
async function read(last) {
  try {
    const answer = await fetch(`${location.pathname}/after/${last}`);
    for (const {number, author, text} of await answer.json()) {
      const line = document.createElement("li");
      line.textContent = `${author}: ${text}`;  // innerHTML would run what users write
      list.append(line);
      last = number;
    }
  } catch { await new Promise(done => setTimeout(done, 1000)); }
  read(last);
}
read(0);
</script>
"""


class Message(NamedTuple):
    number: int
    author: str
    text: str


class Room(aioraft.Replicated):
    """The state of a room. Every room is a group, with its own log and leader."""

    messages: list[Message]

    @aioraft.command
    def say(self, author: str, text: str) -> None:
        self.messages.append(Message(self.entry.index, author, text))
        del self.messages[:-MESSAGES_MAX]

    @aioraft.query
    def after(self, number: int) -> list[Message]:
        return [message for message in self.messages if message.number > number]


node = aioraft.Node(id=int(sys.argv[1]), members=MEMBERS, data_dir=f"data/chat-{sys.argv[1]}")
rooms = node.groups("rooms", Room)
routes = web.RouteTableDef()
ROOM = r"/{room:\w{1,50}}"


async def room_of(request: web.Request) -> Room:
    name = request.match_info["room"]
    if name not in rooms and len(rooms) >= ROOMS_MAX:
        raise web.HTTPForbidden(text=f"There are {ROOMS_MAX} rooms already.")
    return (await rooms.open(name)).state


@routes.get(ROOM)
async def page(_: web.Request) -> web.Response:
    return web.Response(text=PAGE, content_type="text/html")


@routes.post(ROOM)
async def say(request: web.Request) -> web.Response:
    match dict(await request.post()):
        case {"author": str(author), "text": str(text)} if len(author) <= 50 and len(text) <= 2000:
            await (await room_of(request)).say(author, text)  # a majority of the nodes has it on disk
            return web.Response(status=204)
    raise web.HTTPBadRequest(text="A message has an author and a text.")


@routes.get(ROOM + r"/after/{number:\d{1,18}}")
async def read(request: web.Request) -> web.Response:
    """Answer with the messages after this number. If there are none, wait for the next one."""
    room, number = await room_of(request), int(request.match_info["number"])
    messages: list[Message] = []
    with contextlib.suppress(TimeoutError):
        messages = await wait_until(room.after, number, timeout=20)
    return web.json_response([message._asdict() for message in messages])


app = web.Application()
app.add_routes(routes)
aioraft.aiohttp.setup(app, node)  # the node starts and closes with the service
web.run_app(app, host="127.0.0.1", port=8080 + int(sys.argv[1]), shutdown_timeout=2)

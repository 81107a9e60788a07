"""The rows of a node's inventory, which the dashboard, the command line and Prometheus show. Times are Unix times."""

from __future__ import annotations

from typing import NotRequired, TypedDict


class InGroup(TypedDict):
    """Names the group to which a row belongs."""

    group: str | None
    """"kind/name", or None for the main log."""
    group_kind: str | None


class ListedJobs(TypedDict):
    """The jobs of a queue."""

    waiting: int
    running: int
    delayed: int
    failed: int
    oldest_s: float
    """The same as `oldest_s` of `aioraft.objects.JobCounts`."""


class ListedObject(InGroup):
    """A replicated object."""

    name: str
    kind: str
    """The name of its class."""
    ready_made: NotRequired[str | None]
    """The name of the ready-made class which it is, or extends. Nodes before format 7 leave it out."""
    has_secret_keys: NotRequired[bool]
    """Whether it is a `Map` whose keys have a secret, which `aioraft log` must not show. Older nodes leave it out."""
    entries: int
    size_bytes: int | None
    """The keys and encoded values in its tables. None if it has only plain fields."""
    jobs: ListedJobs | None


class ListedTimer(InGroup):
    """A timer of `every` or `cron`."""

    name: str
    kind: str
    last_at: float | None
    """When its last tick was due."""
    next_at: float | None
    """When the tick after that is due. This is in the past if the timer has stopped."""
    is_running: bool
    """Whether the work of its last tick goes on."""
    holder: str | None
    """The process that gets its ticks."""


class ListedBuild(TypedDict):
    """What a member has last reported of its objects."""

    node: int
    group_kind: str | None
    build: str
    """The member's metadata "build", if it has some, and a digest of `objects`."""
    objects: dict[str, str]
    """For each object by its name, a digest of its commands and types."""


class WaitingCommand(InGroup):
    """Calls that are not sent, because some member could not apply them."""

    node: int
    """The caller, or the host of the calling client."""
    command: str
    waited_s: float
    reason: str
    """Names the members that it waits for."""


class ListedMember(TypedDict):
    """A member of the cluster, and whether the listing node is connected to it."""

    id: int
    address: str
    connected: bool


class Contents(TypedDict):
    """The inventory of one node: what all its replicas contain."""

    node: int
    at: float
    members: list[ListedMember]
    led: list[str | None]
    """The groups that the node leads."""
    objects: list[ListedObject]
    timers: list[ListedTimer]
    builds: list[ListedBuild]
    waiting: list[WaitingCommand]

"""The data of former releases. It is translated here, so that other modules know today's forms only.

Release c65567d6 has format 5, and a25c7c7c format 6.

| module | what |
|---|---|
| `snapshots`, `announcements` | completes theirs, and keeps their tools from misreading our snapshots |
| `classes` | completes the types that they describe; the shorter arguments of their queries |
| `digests` | keeps the digests of a state comparable with theirs |
| `queue_errors` | the error of a full queue, which they know by its text |
"""

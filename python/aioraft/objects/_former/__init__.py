"""The data of former releases. It is translated here, so that other modules know today's forms only.

Release c65567d6 has format 5, and a25c7c7c format 6. What needs a replica's classes is in `_replica._former`.

| module | what |
|---|---|
| `snapshots`, `notes` | completes their snapshots, and keeps their tools from misreading ours; what their notes lack |
| `classes` | completes the types that they describe; the shorter arguments of their queries |
| `digests` | keeps the digests of a state comparable with theirs |
| `queue_errors` | the error of a full queue, which they know by its text |
"""

"""Translates the data formats of earlier releases of aioraft, so that other modules deal only with the current ones.

Release c65567d6 has format 5, and a25c7c7c format 6.

| module | job |
|---|---|
| `snapshots` | completes the snapshots of earlier releases |
| `old_announcement_format` | completes the announcements of earlier releases |
| `old_type_formats` | completes the types that earlier releases describe |
| `digests` | keeps the digests of a state comparable with those of earlier releases |
"""

"""The commands for `aioraft.sqlite.Database`."""

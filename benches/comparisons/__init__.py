"""aioraft compared with other systems, and with itself in other deployment modes."""

"""A log, as this process uses it."""

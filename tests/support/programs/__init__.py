"""Modules that tests start as processes: `python FILE ARGUMENTS`."""

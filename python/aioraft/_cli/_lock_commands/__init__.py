"""`aioraft lock` and `elect`. `_locked_command` runs their program, or on Windows `_locked_command_windows`."""

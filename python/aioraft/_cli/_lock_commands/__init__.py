"""`aioraft lock` and `elect`. `_locked_command` runs their program on Unix, and `_locked_job` on Windows."""

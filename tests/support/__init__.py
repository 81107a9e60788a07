"""Helpers that the test suites share. Each module begins with a line that says what it offers.

`programs` has the modules that tests start as processes, and `shims` the C libraries that they preload.
"""

import pathlib

PROGRAMS = pathlib.Path(__file__).with_name("programs")

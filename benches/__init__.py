"""The benchmarks. README.md says what each folder measures, and how to run it."""

import pathlib

ROOT = pathlib.Path(__file__).parents[1]

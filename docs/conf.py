"""Sphinx settings for `make docs`, which builds README.md, CONTRIBUTING.md and docs/ from the repository's root.

The Markdown is also read in the repository, so it contains nothing that only Sphinx understands. The table of contents
is `site_map` below, and the only directives are those that insert docstrings.
"""

from __future__ import annotations

import pathlib
import sys

sys.path.insert(0, str(pathlib.Path(__file__).parent / "_sphinx"))

import aioraft

project = "aioraft"
author = "the authors of aioraft"
copyright = f"{author}, Apache-2.0"
release = version = aioraft.__version__

extensions = ["myst_parser", "sphinx.ext.autodoc", "docstrings", "folders", "public_names", "site_map"]
root_doc = "README"
include_patterns = ["*.md", "docs/**", "examples/README.md"]
exclude_patterns = [
    ".*",
    "target",
    "dist",
    "tests",
    "benches",
    "fuzz",
    "python",
    "src",
    "stubs",
    "docs/*.py",
]

site_map = {
    "Guide": [
        "docs/README",
        "docs/guide/state-machine",
        "docs/guide/log",
        "docs/guide/members",
        "docs/guide/growing",
        "docs/guide/replicated",
        "docs/guide/sqlite",
        "docs/guide/tutorial",
        "docs/guide/data",
        "docs/guide/transactions",
        "docs/guide/locks",
        "docs/guide/jobs",
        "docs/guide/events",
        "docs/guide/aiohttp",
        "docs/guide/fastapi",
        "docs/guide/django",
        "docs/guide/redis",
        "docs/guide/testing",
        "docs/guide/production",
        "docs/guide/deploying",
    ],
    "Operations": [
        "docs/operations/running",
        "docs/operations/troubleshooting",
        "docs/operations/recovery",
        "docs/operations/monitoring",
        "docs/operations/security",
        "docs/operations/scaling",
        "docs/operations/upgrading",
    ],
    "Advanced": [
        "docs/advanced/state-machines",
        "docs/advanced/sqlite-state-machines",
        "docs/advanced/sql-recipes",
        "docs/advanced/changing-types",
        "docs/advanced/changing-code",
        "docs/advanced/groups",
        "docs/advanced/serve",
        "docs/advanced/patroni",
        "docs/advanced/raw",
    ],
    "Reference": [
        "docs/faq",
        "docs/reference/glossary",
        "docs/reference/settings",
        "docs/reference/objects",
        "docs/reference/transactions",
        "docs/reference/retries",
        "docs/reference/coordination",
        "docs/reference/workers",
        "docs/reference/database",
        "docs/reference/sqlite",
        "docs/reference/ways",
        "docs/reference/web",
        "docs/reference/testing",
        "docs/reference/errors",
        "docs/reference/guarantees",
        "docs/reference/cli",
        "docs/reference/metrics",
        "docs/reference/node",
        "docs/reference/platforms",
        "docs/reference/comparison",
        "docs/performance",
        "examples/README",
        "CHANGELOG",
    ],
    "Contributing": [
        "CONTRIBUTING",
        "docs/internals",
        "docs/contributing/architecture",
        "docs/contributing/invariants",
        "docs/contributing/source-guide",
        "docs/contributing/requests",
        "docs/contributing/consensus",
        "docs/contributing/compatibility",
        "docs/contributing/verification",
        "docs/contributing/releasing",
        "docs/contributing/changing-types",
        "docs/contributing/transactions",
        "SECURITY",
    ],
}

# Indented blocks and fences without a language are terminal output.
highlight_language = "text"
myst_heading_anchors = 4
default_role = "py:obj"
# Names such as `Node` also exist in aioraft.sync. For an ambiguous name Sphinx takes the first match, which is correct.
suppress_warnings = ["ref.python"]
autoclass_content = "both"
autodoc_default_options = {"members": True, "show-inheritance": True}
autodoc_member_order = "bysource"
autodoc_typehints = "signature"
python_use_unqualified_type_names = True

html_theme = "furo"
html_title = f"aioraft {release}"
html_copy_source = False
html_show_sphinx = False

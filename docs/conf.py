"""Sphinx settings for `make docs`, which builds README.md, CONTRIBUTING.md and docs/ from the repository's root.

The Markdown is also read in the repository, so it contains nothing that only Sphinx understands. The table of contents
is `site_map` below, and only docs/reference has directives, which insert docstrings.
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
    "Tutorial": ["docs/tutorial", "docs/developing", "docs/serve", "examples/README"],
    "How to": [
        "docs/coordination",
        "docs/background",
        "docs/jobs",
        "docs/sharing",
        "docs/recipes",
        "docs/objects",
        "docs/transactions",
        "docs/listing",
        "docs/events",
        "docs/own-objects",
        "docs/changing-types",
        "docs/state-machines",
        "docs/changing-code",
        "docs/groups",
        "docs/web",
        "docs/fastapi",
        "docs/django",
        "docs/workers",
        "docs/clients",
        "docs/sync",
        "docs/patroni",
        "docs/testing",
        "docs/deploying",
        "docs/operations",
        "docs/upgrading",
        "docs/scaling",
        "docs/kubernetes",
        "docs/security",
        "docs/observability",
        "docs/logging",
        "docs/tracing",
        "docs/networks",
    ],
    "Reference": [
        "docs/other-ways",
        "docs/errors",
        "docs/platforms",
        "docs/raw",
        "docs/reference/settings",
        "docs/reference/metrics",
        "docs/reference/admin",
        "docs/reference/node",
        "docs/reference/objects",
        "docs/reference/ways",
        "docs/reference/coordination",
        "docs/reference/sync",
        "docs/reference/testing",
        "docs/reference/integrations",
        "docs/reference/errors",
        "docs/reference/raw",
        "docs/reference/json",
        "docs/reference/core",
    ],
    "Explanation": [
        "docs/consistency",
        "docs/reliability",
        "docs/performance",
        "docs/internals",
        "docs/verification",
        "docs/comparison",
    ],
    "The project": ["CONTRIBUTING", "docs/releasing", "CHANGELOG", "SECURITY"],
}

# Indented blocks and fences without a language are terminal output.
highlight_language = "text"
myst_heading_anchors = 3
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

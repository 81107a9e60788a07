"""Add the repository's public address to the page on the package index: `.ci/public_address.py ADDRESS TAG`.

It changes README.md, whose links are relative and which installs from source, and pyproject.toml, which has no
addresses. The release workflow calls it before it builds, so no committed file has to change when the repository moves.
"""

from __future__ import annotations

import pathlib
import re
import sys
from typing import Final

ROOT: Final = pathlib.Path(__file__).parents[1]
INSTALL: Final = "## Install\n\n"
FROM_INDEX: Final = """\
`pip install aioraft` installs a wheel, and needs no Rust. For an extra, write `pip install 'aioraft[aiohttp]'`.
The rest of this section is about building from source.

"""
FROM_CLONE: Final = "pip install .\n"
UNRELEASED: Final = "There is no release on PyPI yet. "
LINK: Final = re.compile(r"(!?)\[([^\]]*)\]\((?!https?:|#)([^)]+)\)")


def readme(text: str, address: str, tag: str) -> str:
    """Return the README with absolute links to the files of `tag`, and the install commands for PyPI and git."""

    def absolute(found: re.Match[str]) -> str:
        image, label, path = found.groups()
        return f"{image}[{label}]({address}/{'raw' if image else 'blob'}/{tag}/{path})"

    text = text.replace(UNRELEASED, "").replace(INSTALL, INSTALL + FROM_INDEX)
    text = text.replace(FROM_CLONE, f"{FROM_CLONE}pip install 'aioraft @ git+{address}'  # or without a clone\n")
    return LINK.sub(absolute, text)


def project(text: str, address: str, tag: str) -> str:
    """Return pyproject.toml with the project's addresses."""
    return f"""{text}
[project.urls]
Repository = "{address}"
Documentation = "{address}/blob/{tag}/docs/README.md"
Changelog = "{address}/blob/{tag}/CHANGELOG.md"
Issues = "{address}/issues"
"""


def main() -> None:
    """Change both files, once."""
    if len(sys.argv) != 3 or not sys.argv[1].startswith("https://"):
        sys.exit("usage: .ci/public_address.py https://github.com/OWNER/NAME TAG")
    address, tag = sys.argv[1].rstrip("/"), sys.argv[2]
    for name, rewrite in ("README.md", readme), ("pyproject.toml", project):
        file = ROOT / name
        text = file.read_text(encoding="utf-8")
        if "[project.urls]" in text:
            sys.exit(f"{name} has addresses already: `git checkout README.md pyproject.toml` takes them out")
        file.write_text(rewrite(text, address, tag), encoding="utf-8")


if __name__ == "__main__":
    main()

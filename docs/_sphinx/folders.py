"""Turns links to folders of the repository into plain text, because the HTML site has no page for a folder."""

from __future__ import annotations

import pathlib
import re

from sphinx.application import Sphinx

LINK = re.compile(r"\[([^\]]+)\]\(([\w./-]+)\)")


def setup(app: Sphinx) -> dict[str, bool]:
    app.connect("source-read", unlink)
    return {"parallel_read_safe": True}


def unlink(app: Sphinx, page: str, source: list[str]) -> None:
    here = pathlib.Path(app.srcdir, page).parent
    source[0] = LINK.sub(lambda link: link[1] if (here / link[2]).is_dir() else link[0], source[0])

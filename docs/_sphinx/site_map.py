"""Appends the table of contents (`site_map` in conf.py) to the root page, so that README.md needs no directives."""

from __future__ import annotations

from sphinx.application import Sphinx


def setup(app: Sphinx) -> dict[str, bool]:
    app.add_config_value("site_map", {}, "env")
    app.connect("source-read", add_map)
    return {"parallel_read_safe": True}


def add_map(app: Sphinx, page: str, source: list[str]) -> None:
    if page == app.config.root_doc:
        for caption, pages in app.config.site_map.items():
            listed = "\n".join(f"/{name}" for name in pages)
            source[0] += f"\n```{{toctree}}\n:hidden:\n:caption: {caption}\n\n{listed}\n```\n"

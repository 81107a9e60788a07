"""`.ci/public_address.py` puts the repository's URL into the README and the metadata that a package index shows."""

from __future__ import annotations

import re
import tomllib

import public_address
from tests import ROOT

ADDRESS = "https://code.example/us/aioraft"


def test_every_link_and_picture_of_the_readme_leads_to_a_file() -> None:
    text = public_address.readme((ROOT / "README.md").read_text(encoding="utf-8"), ADDRESS, "v1.2.3")
    assert public_address.LINK.findall(text) == []
    links = re.findall(r"(!?)\[[^\]]*\]\(([^)]+)\)", text)
    assert len(links) > 15
    for image, link in links:
        path = link.removeprefix(f"{ADDRESS}/{'raw' if image else 'blob'}/v1.2.3/")
        assert path != link
        assert (ROOT / path.partition("#")[0]).exists(), link


def test_the_command_that_installs_from_git_is_added() -> None:
    committed = (ROOT / "README.md").read_text(encoding="utf-8")
    assert "git+" not in committed
    text = public_address.readme(committed, ADDRESS, "v1.2.3")
    assert text.count(f"```sh\npip install .\npip install 'aioraft @ git+{ADDRESS}'") == 1


def test_the_page_of_a_release_installs_that_release() -> None:
    text = public_address.readme((ROOT / "README.md").read_text(encoding="utf-8"), ADDRESS, "v1.2.3")
    assert re.findall(r"pip install [^`\n]+", text)[0] == "pip install aioraft"
    assert "no release" not in text


def test_the_project_metadata_has_urls() -> None:
    project = public_address.project((ROOT / "pyproject.toml").read_text(encoding="utf-8"), ADDRESS, "v1.2.3")
    urls = tomllib.loads(project)["project"]["urls"]
    assert urls["Repository"] == ADDRESS
    assert (ROOT / urls["Changelog"].removeprefix(f"{ADDRESS}/blob/v1.2.3/")).is_file()

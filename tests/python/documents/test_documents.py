"""Every code block in the documents is either run by the document's own test, or checked here (`ONLY_CHECKED`).

A block that nothing runs or checks fails `test_every_block_is_run_or_checked`.
"""

from __future__ import annotations

import functools
import itertools
import os
import pathlib
import re
import shlex
import subprocess
import tomllib
from collections.abc import Callable

import pytest
import yaml
from markdown_it import MarkdownIt

import aioraft
from aioraft import _cli
from tests import ROOT
from tests.support.documents import DOCUMENTS, blocks, check_programs, files, sections, text_of
from tests.support.lessons import guide_parts


def run_elsewhere() -> set[tuple[str, str]]:
    """Return each document and language whose blocks a test reads with `blocks` or `commands`."""
    found = set()
    for path in pathlib.Path(__file__).parents[1].rglob("test_*.py"):
        text = path.read_text()
        names = dict(re.findall(r'^(\w+) = ("[\w/.-]+\.md[#\w-]*")$', text, re.MULTILINE))
        for given, language in re.findall(r'\b(?:blocks|commands)\(("?[\w/.#-]+"?)(?:, "(\w+)")?\)', text):
            found.add((names.get(given, given).strip('"'), language or "sh"))
    return found


RUN_ELSEWHERE = run_elsewhere()


def make_target(command: str) -> None:
    done = subprocess.run(
        ["make", "-n", *shlex.split(command)[1:]], cwd=ROOT, capture_output=True, timeout=60, check=False
    )
    assert done.returncode == 0, done.stderr.decode()


shared_parser = functools.cache(lambda variables: _cli._parser())


def own_command(command: str) -> None:
    typed, _, _ = command.partition(" > ")
    shared_parser(os.environ.get("AIORAFT_NODE")).parse_args(shlex.split(typed)[1:])


def inner_command(command: str) -> None:
    inner = shlex.split(command)[-1].replace("$POD_IP", "10.0.0.1")
    if inner.startswith("aioraft "):
        own_command(inner)


def cargo_example(command: str) -> None:
    examples = tomllib.loads((ROOT / "src/sim/Cargo.toml").read_text())["example"]
    assert re.findall(r"--example (\w+)", command)[0] in [example["name"] for example in examples]


def extras(command: str) -> None:
    known = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    named = re.findall(r"\[([\w,]+)\]", command)
    assert {extra for names in named for extra in names.split(",")} <= {it for it in known if known[it]}, command


def nothing(_command: str) -> None:
    pass


ONLY_CHECKED: tuple[tuple[str, Callable[[str], None], str], ...] = (
    ("make ", make_target, "CI makes the short ones itself, and has no time for the long ones"),
    ("aioraft ", own_command, "all are run by test_cli_*.py; here, whether there are such arguments"),
    ("pip install ", extras, "`make wheel` installs what was built; here, whether there are such extras"),
    ("python examples/operated.py ", nothing, "run by test_operations.py, with all that stands around them"),
    ("python examples/upgraded.py ", nothing, "the same"),
    ("python examples/greedy.py ", nothing, "the same"),
    ("python examples/endless.py ", nothing, "the same"),
    ("py-spy dump ", nothing, "the same, where py-spy is installed"),
    ("kill -9 node ", nothing, "the same"),
    ("rm -r data", nothing, "the same"),
    ("Ctrl-C node ", nothing, "the same"),
    ("pytest", nothing, "run by test_simulation_fixture.py"),
    (". .venv/bin/activate", nothing, "test_lessons.py puts that environment on PATH"),
    ("mkdir ../seats ", nothing, "test_lessons.py uses a temporary folder"),
    ("kubectl ", inner_command, "there is no Kubernetes in the tests"),
    ("ssh ", nothing, "there is no second machine in the tests"),
    ("cargo test", nothing, "the stage `cargo` of `make nightly` runs it"),
    ("cargo clippy", nothing, "the same"),
    ("cargo run ", cargo_example, "what it prints is for people"),
    (".ci/run", nothing, "it is what runs this"),
    (".venv/bin/python -m benches.", nothing, "measurements take a quiet machine; test_benches.py runs parts of them"),
)
"""Commands that no document's test runs: their prefix, the check made instead, and why they are not run."""

OUTPUT_LANGUAGES = ("", "text")
"""The languages of fences that hold only output or diagrams. Lines between `$` commands are output too."""


def shown(document: str) -> list[tuple[str, str]]:
    """Return all blocks of a document with their languages; indented ones hold commands."""
    tokens = MarkdownIt().parse((ROOT / document).read_text(encoding="utf-8"))
    kinds = {"fence", "code_block"}
    return [(t.info if t.type == "fence" else "console", t.content) for t in tokens if t.type in kinds]


@pytest.mark.parametrize("document", DOCUMENTS)
def test_every_block_is_run_or_checked(document: str, monkeypatch: pytest.MonkeyPatch) -> None:
    run = {block for it in RUN_ELSEWHERE if it[0].partition("#")[0] == document for block in blocks(*it)}
    for language, block in shown(document):
        if block in run or language in OUTPUT_LANGUAGES or language == "{eval-rst}":
            continue
        if files(document) and block in (*files(document).values(), *blocks(document, "console")):
            continue  # test_lessons.py runs it
        if language == "yaml":
            assert list(yaml.safe_load_all(block)), block
            continue
        if language == "toml":
            assert tomllib.loads(block), block
            continue
        assert language in ("sh", "console"), f"nothing runs or checks this:\n{block}"
        for command in commands_in(block):
            if command.startswith("export AIORAFT_"):  # later commands need these variables
                for variable in command.split()[1:]:
                    monkeypatch.setenv(*variable.split("=", 1))
                continue
            checks = [check for begin, check, _ in ONLY_CHECKED if command.startswith(begin)]
            assert checks, f"nothing runs or checks this: {command}"
            checks[0](command)


def commands_in(block: str) -> list[str]:
    """Return a block's commands: the lines with a `$` prompt, or all lines if none has one."""
    lines = [re.sub(r"\s+#\s.*", "", line).strip() for line in block.splitlines()]
    prompted = [line.removeprefix("$ ") for line in lines if line.startswith("$ ")]
    return [line.removesuffix(" &") for line in prompted or lines if line]


PAGES_OF_THE_BINDING = {
    f"docs/guide/{name}.md" for name in ("state-machine", "log", "members", "growing", "sqlite")
} | {"docs/advanced/state-machines.md", "docs/advanced/sqlite-state-machines.md"}
FULLY_TYPED = "# mypy: disallow-untyped-defs, disallow-incomplete-defs\n"
"""Takes back what `check_programs` allows beyond `mypy --strict`."""


@pytest.mark.nightly  # `make verify` runs it too, with the other mypy checks
@pytest.mark.timeout(600)
def test_the_programs_in_the_documents_pass_mypy(tmp_path: pathlib.Path) -> None:
    """One mypy run checks all programs, to save time. So each file needs a name of its own."""
    programs: dict[str, str] = {}
    for document in DOCUMENTS:
        assert not programs.keys() & files(document).keys(), document
        first_line = FULLY_TYPED if document in PAGES_OF_THE_BINDING else ""
        programs |= {name: first_line + program for name, program in files(document).items()}
    for document, language in RUN_ELSEWHERE:
        if language == "python":
            name = re.sub(r"\W", "_", document)
            programs |= {f"{name}_{place}.py": block for place, block in enumerate(blocks(document, language))}
    check_programs(programs, tmp_path)


def test_what_from_env_returns_fits_the_annotations_of_the_pages() -> None:
    texts = "\n".join((ROOT / document).read_text() for document in DOCUMENTS)
    names = set(re.findall(r"\b(?:nodes?|cluster): aioraft\.([A-Z]\w+)", texts))
    assert names
    assert [name for name in names if not issubclass(aioraft.Worker, getattr(aioraft, name))] == []


@pytest.mark.slow
def test_make_targets_and_extras_named_in_documents_exist() -> None:
    texts = "\n".join((ROOT / document).read_text() for document in DOCUMENTS)
    for target in set(re.findall(r"`make ([a-z-]+)", texts)):
        make_target(f"make {target}")
    for command in re.findall(r"`(pip install [^`]+)`", texts):
        extras(command)


def test_every_page_installs_in_the_same_way() -> None:
    """There is no release yet, so a page installs from a clone, or from a wheel built in a clone."""
    ways = [
        r"'(\.|\.\./aioraft)\[[\w,]+\]'",
        r"aioraft-\*\.whl 'aioraft\[\w+\]'",
    ]
    for document in DOCUMENTS:
        for command in re.findall(r"pip install [^`\n]+", (ROOT / document).read_text()):
            is_ours = "aioraft" in command or "[" in command
            assert not is_ours or re.match(f"pip install ({'|'.join(ways)})", command), f"{document}: {command}"


@pytest.mark.slow
def test_the_tests_that_the_rules_name_exist() -> None:
    sources = (*ROOT.glob("src/**/*.rs"), *ROOT.glob("tests/**/*.py"))
    known = {name for path in sources for name in re.findall(r"(?:fn|def) (\w+)", path.read_text())}
    text = (ROOT / "docs/contributing/invariants.md").read_text()
    named = set(re.findall(r"`(?:\w+::)*((?:[a-z0-9]+_){4,}[a-z0-9]+)(?:\[[^`]*\])?`", text))
    assert named
    assert not named - known


DESIGN_PAGES = [document for document in DOCUMENTS if document.startswith("docs/contributing/")]


def defines(source: pathlib.Path, name: str) -> bool:
    """Whether a file defines `function`, `Class`, `Class.method` or `Type::method`."""
    *owners, member = re.split(r"::|\.", name)
    text = source.read_text(encoding="utf-8")
    for owner in owners:  # keep only its blocks, which end at the next line that is not indented
        text = "".join(re.findall(rf"^(?:class|impl)\b.*\b{owner}\b.*\n((?:(?: .*)?\n)*)", text, re.MULTILINE))
    return re.search(rf"\b(?:fn|def|class) {member}\b", text) is not None


def test_links_to_functions_lead_to_their_definitions() -> None:
    links = [
        (name, (ROOT / page).parent / path)
        for page in DESIGN_PAGES
        for name, path in re.findall(r"\[`([\w.:]+)`\]\(([\w./]+\.(?:rs|py))\)", text_of(page))
        if name not in (*pathlib.Path(path).parts, pathlib.Path(path).stem)  # those name a file or a package
    ]
    assert len(links) > 10
    assert [name for name, source in links if not defines(source, name)] == []


def test_the_paths_in_the_design_pages_exist() -> None:
    paths = re.findall(r"`((?:src|python|tests)/[\w./]+)`", "".join(map(text_of, DESIGN_PAGES)))
    assert paths
    assert [path for path in paths if not (ROOT / path).exists()] == []


@pytest.mark.slow
def test_the_rules_that_comments_cite_are_listed_once() -> None:
    listed = re.findall(r"^- \*\*([A-Z]\d+): ", text_of("docs/contributing/invariants.md"), re.MULTILINE)
    assert len(listed) == len(set(listed))
    sources = (*ROOT.glob("src/**/*.rs"), *ROOT.glob("python/**/*.py"))
    cited = {rule for path in sources for rule in re.findall(r"[Rr]ules? ([A-Z]\d+)\b", path.read_text())}
    assert cited
    assert not cited - set(listed)


@pytest.mark.slow
def test_the_architecture_lists_every_named_thread() -> None:
    sources = (*ROOT.glob("src/io/**/*.rs"), *ROOT.glob("src/python/**/*.rs"), *ROOT.glob("python/**/*.py"))
    names = {name for path in sources for name in re.findall(r'"(aioraft(?:-[a-z]+)+)(?:-\{\})?"', path.read_text())}
    names -= {"aioraft-echo", "aioraft-serve"}  # a test double, and a Kubernetes Service
    listed = re.findall(r"`(aioraft[a-z-]*?)(?:-ID)?`", text_of("docs/contributing/architecture.md#threads"))
    assert names
    assert not names - set(listed)


def test_every_example_is_listed() -> None:
    text = (ROOT / "examples/README.md").read_text()
    programs = {str(path.relative_to(ROOT / "examples")) for path in ROOT.glob("examples/**/*.py")}
    assert programs == set(re.findall(r"\]\(([\w/]+\.py)\)", text))


def test_links_lead_to_files_and_headings() -> None:
    broken = []
    for page in map(ROOT.joinpath, DOCUMENTS):
        prose = re.sub(r"(`+).+?\1", "", page.read_text(), flags=re.DOTALL)  # `Queue[str](...)` is no link
        for link, anchor in re.findall(r"\]\(([^)#:]*)(?:#([^)]*))?\)", prose):
            target = page.parent / link if link else page
            if not target.exists() or (anchor and anchor not in sections(target.resolve())):
                broken.append(f"{page.name}: {link}#{anchor}")
    assert not broken, broken


@pytest.mark.slow
def test_the_pages_that_code_and_messages_name_exist() -> None:
    folders = (".ci", ".github", "benches", "docs", "examples", "python", "src", "stubs", "tests")
    paths = [*ROOT.iterdir(), *(path for folder in folders for path in (ROOT / folder).rglob("*"))]
    named = {
        (page, anchor): path
        for path in paths
        if path.is_file() and path.suffix not in (".pyc", ".so", ".pyd")
        for page, anchor in re.findall(r"(docs/[\w/-]+\.md)(?:#([\w-]+))?", path.read_text(encoding="latin-1"))
    }
    assert named
    for (page, anchor), path in named.items():
        assert (ROOT / page).exists(), path
        assert not anchor or anchor in sections(ROOT / page), path


def test_each_page_of_the_guide_leads_to_the_next_in_the_index() -> None:
    order = [pathlib.Path(page).name for pages in guide_parts() for page in pages]
    assert sorted(order) == sorted(it.name for it in (ROOT / "docs/guide").iterdir())
    for page, following in itertools.pairwise(order):
        assert f"]({following})" in text_of(f"docs/guide/{page}").splitlines()[-1]


def test_the_index_leads_to_every_page() -> None:
    linked = {f"docs/{page}" for page in re.findall(r"\]\(([\w/-]+\.md)", text_of("docs/README.md"))}
    assert {page for page in DOCUMENTS if page.startswith("docs/")} - linked == {"docs/README.md"}


@pytest.mark.parametrize("words", ["snapshot policy", "custom serialization", "is there a quorum", "wait until ready"])
def test_a_common_search_finds_a_question_of_the_faq(words: str) -> None:
    assert re.search(rf"^### .*{words}", text_of("docs/faq.md"), re.MULTILINE | re.IGNORECASE)

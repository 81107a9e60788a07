"""Follows pages as a reader would: saves their files, types their commands, and compares what they print.

A file is a `python` block whose first line is a comment with its name. On a page that has files, the `console` blocks
run in one shell. In their output, `...` stands for any text. The output of a background job is not compared.

`.ci/check_wheel.py` runs this module on the tutorial, with only the wheel and what the page installs.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import pathlib
import re
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable

from tests.support.documents import DOCUMENTS, blocks, files, text_of
from tests.support.processes import DEADLINE_S, FAULT, reserved_addresses

PORT = re.compile(r"\b(?:740|800|808|940)\d\b")


def steps(document: str) -> list[tuple[str, str]]:
    """Return each command with its output."""
    return re.findall(r"^\$ (.*)\n((?:(?!\$ ).*\n)*)", "".join(blocks(document, "console")), re.MULTILINE)


def files_with_imports(document: str) -> dict[str, str]:
    """Return the files of a page, and those of other pages that they import."""
    everywhere = {name: program for page in DOCUMENTS for name, program in files(page).items()}
    found, programs = files(document), [*files(document).values()]
    while programs:
        for module in re.findall(r"^from (\w+) import", programs.pop(), re.MULTILINE):
            if (name := f"{module}.py") in everywhere and name not in found:
                found[name] = everywhere[name]
                programs.append(everywhere[name])
    return found


def guide_parts() -> list[list[str]]:
    """Return the pages of each part of the guide, in the order of the manual's index."""
    parts = re.split(r"^\d\. ", text_of("docs/README.md#guide"), flags=re.MULTILINE)[1:]
    return [[f"docs/{page}" for page in re.findall(r"guide/[\w-]+\.md", part)] for part in parts]


def follow(documents: list[str], folder: pathlib.Path, edit: Callable[[str], str] = str) -> None:
    """Follow the pages in order, in one folder and one shell. `edit` changes each program before it is saved."""
    programs = {name: program for document in documents for name, program in files_with_imports(document).items()}
    all_steps = [step for document in documents if files(document) for step in steps(document)]
    shown = set(PORT.findall("\n".join([*programs.values(), *itertools.chain(*all_steps)])))
    with reserved_addresses(len(shown)) as addresses:
        ports = {port: it.rpartition(":")[2] for port, it in zip(shown, addresses.values(), strict=True)}

        def here(text: str) -> str:
            return PORT.sub(lambda found: ports[found[0]], text)

        for name, program in programs.items():
            (folder / name).write_text(here(edit(program)), encoding="utf-8")
        outputs = run([here(command) for command, _ in all_steps], folder, DEADLINE_S * (2 + len(documents)))
    for (command, expected), output in zip(all_steps, outputs, strict=True):
        if not re.search(r" &( |$)", command):
            pattern = ".*".join(re.escape(part) for part in here(expected).strip().split("..."))
            assert re.fullmatch(pattern, output.strip(), re.DOTALL), f"$ {command}\n{output}"


def run(commands: list[str], folder: pathlib.Path, timeout_s: float) -> list[str]:
    """Run the commands in one shell, and return the output of each. A command with a URL first waits for its server."""
    script = []
    for place, command in enumerate(commands):
        ports = re.findall(r"://127\.0\.0\.1:(\d+)/", command)
        script += [f"until (: </dev/tcp/127.0.0.1/{port}) 2>/dev/null; do sleep 0.05; done" for port in ports]
        script.append(f"{{ {command}\n}} >{place:03}.out 2>{place:03}.err || exit")
    variables = {name: text for name, text in os.environ.items() if not name.startswith(("AIORAFT_", "PYTEST_"))}
    variables |= {
        "HOME": str(folder),
        "PATH": f"{pathlib.Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
        "NO_COLOR": "1",
        "no_proxy": "*",
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",  # a reader has only these two, and the others take long to import
        "PYTEST_ADDOPTS": "-p pytest_asyncio.plugin -p aioraft.testing.plugin",
    }
    shell = subprocess.Popen(
        ["bash", "-c", "\n".join(script)], cwd=folder, env=variables, stdin=subprocess.DEVNULL, start_new_session=True
    )
    try:
        shell.wait(timeout_s)
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(shell.pid, signal.SIGKILL)
        shell.wait()
        outputs, errors = ([it.read_text() for it in sorted(folder.glob(kind))] for kind in ("*.out", "*.err"))
        for command, output, error in zip(commands, outputs, errors, strict=False):
            sys.stderr.write(f"$ {command}\n{output}\n{error}")
    assert shell.returncode == 0
    assert not FAULT.search("".join(errors))
    return outputs


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        follow(sys.argv[1:], pathlib.Path(temporary))

"""The archive `pickles-before-0.4.0`: what the releases that have no archive `names-VERSION` put into their pickles.

    python -m tests.formats.pickles_archive

It lists each public value class and exception by its path in a pickle, with the fields that it has had in each release. These
come from the sources in git's history, so the releases need not be built.
"""

import ast
import importlib
import io
import json
import pathlib
import subprocess
import tarfile

ARCHIVE = pathlib.Path(__file__).with_name("pickles-before-0.4.0.json")
RELEASES = "93c8cc4", "aea8bd12", "c65567d6", "a25c7c7c", "f1f607db", "0afce7e1", "7dcd04a7"
VALUE_BASES = "NamedTuple", "Enum", "Error", "Exception", "Warning"
PUBLIC_PACKAGES = "aioraft", "aioraft.coordination", "aioraft.objects", "aioraft.sqlite"


def classes_of(release):
    """Yield the module and the definition of each class."""
    sources = subprocess.check_output(["git", "archive", release, "python/aioraft"])
    with tarfile.open(fileobj=io.BytesIO(sources)) as archive:
        for file in archive:
            if file.name.endswith(".py"):
                module = file.name.removeprefix("python/").removesuffix(".py").replace("/", ".")
                for statement in ast.parse(archive.extractfile(file).read()).body:
                    if isinstance(statement, ast.ClassDef):
                        yield module.removesuffix(".__init__"), statement


def public_name(module, name):
    """Return the present public path of a class, or None if it is private."""
    if module.startswith(("aioraft._cli", "aioraft.testing")) or module.endswith(("._replicated", "._round_trip")):
        return None  # their classes only share names with public ones
    for package in ("aioraft.raw",) if module.startswith("aioraft.raw") else PUBLIC_PACKAGES:
        if name in importlib.import_module(package).__all__:
            return f"{package}:{name}"
    return None


def fields_of(definition):
    """Return the fields of a dataclass with slots, whose pickle has their values by position; otherwise None."""
    if not any("slots=True" in ast.unparse(decorator) for decorator in definition.decorator_list):
        return None
    declared = [statement for statement in definition.body if isinstance(statement, ast.AnnAssign)]
    return " ".join(field.target.id for field in declared if "ClassVar" not in ast.unparse(field.annotation))


def is_value(definition):
    is_dataclass = any("dataclass" in ast.unparse(decorator) for decorator in definition.decorator_list)
    return is_dataclass or any(ast.unparse(base).endswith(VALUE_BASES) for base in definition.bases)


def main():
    archive = {}
    for release in RELEASES:
        for module, definition in classes_of(release):
            if is_value(definition) and (public := public_name(module, definition.name)) is not None:
                record = archive.setdefault(f"{module}:{definition.name}", {"public": public, "fields": []})
                if (fields := fields_of(definition)) is not None and fields not in record["fields"]:
                    record["fields"].append(fields)
    lines = [f" {json.dumps(path)}: {json.dumps(record)}" for path, record in sorted(archive.items())]
    with ARCHIVE.open("x") as file:
        file.write("{\n" + ",\n".join(lines) + "\n}\n")


if __name__ == "__main__":
    main()

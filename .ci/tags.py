"""Checks the tags of stored and sent messages against `src/tags.txt`; with `--write`, updates that list.

The list is also the record of every tag that was ever used. So `--write` only adds tags and reserves removed ones, and
refuses any other change. The sources are read as rustfmt formats them, and what cannot be read is an error.

| change | what to do |
|---|---|
| add a field, an enum value or a type | give it an explicit, unused tag, and run `make fix` |
| remove a field or an enum value | run `make fix`. Its line stays as `reserved`, and its tag cannot be used again |
| change a field's type or label | remove the field, and add one with a new name and a new tag |
| rename a field, a value or a type | rename it by hand in the list too, because a rename looks the same as reuse |
| remove a type | write `reserved` before its first line by hand, and run `make fix` |
| move a type to another file | nothing |
| undo a change that no release has had | delete its lines by hand |

Type names must be unique across modules. If a struct's encoding is appended to another message, the two share their
tags: name it in `PARTS`. A tag that is written without prost needs a `reserved` line, as `DIAL_REQUEST` has. The list
does not cover raft-rs' own messages, layouts with fixed offsets such as the handshake, or the constants that an integer
field may hold.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final, TypeAlias

ROOT: Final = Path(__file__).parent.parent
LIST: Final = "src/tags.txt"
HEADER: Final = """\
// The tags of the Protobuf messages and the enums that aioraft stores or sends. `make fix` updates this list.
// Never delete a line that a release has had: docs/contributing/compatibility.md#message-tags says when to edit one.
"""

PARTS: Final = {
    "StoredField": "StoredState",
    "StoredResults": "StoredState",
    "WireActionExtension": "WireCoordinationAction",
}
"""Structs whose encoding is appended to that of another message. They share its tags, and are listed as part of it."""

FOREIGN: Final = {"()": "Empty", "ConfState": "eraftpb.ConfState", "Entry": "eraftpb.Entry"}
"""The types of fields that other crates define."""

_SCALAR: Final = r"double|float|[us]?int(?:32|64)|s?fixed(?:32|64)|bool|string|bytes"
_DERIVE: Final = r"derive\([^)]*\b(?P<derive>Message|Oneof|Enumeration)\b[^)]*\)"
_ATTRIBUTES: Final = r"(?:\s*#\[(?![^\]]*\bprost\b)[^\]]*\])*\s*"
_VISIBILITY: Final = r"(?:pub(?:\([^)]*\))? )?"
_BODY: Final = r" \{(?P<body>|\n.*?\n(?P=indent))\}"
_ITEM: Final = rf"^(?P<indent> *)#\[{_DERIVE}\]{_ATTRIBUTES}{_VISIBILITY}(?:struct|enum) (?P<name>\w+){_BODY}"
_TAG_MODULE: Final = rf"^(?P<indent> *){_VISIBILITY}mod (?P<name>tag){_BODY}"
_TEST_MODULE: Final = rf"^(?P<indent> *)#\[cfg\(test\)\]{_ATTRIBUTES}{_VISIBILITY}mod \w+{_BODY}"
_FIELD: Final = rf"#\[prost\((?P<options>[^)]*)\)\]{_ATTRIBUTES}{_VISIBILITY}(?P<name>\w+)(?P<rust>[:(].*), *$"
_VALUE: Final = rf"{_VISIBILITY}(?:const )?(?P<name>\w+)(?:: u8)? = (?P<tag>\d+)[,;]"
_OPTIONS: Final = (
    rf'(?:(?P<scalar>{_SCALAR})(?:="(?:vec|bytes)")?|message|enumeration="(?P<enum>[\w:]+)"'
    rf'|(?:btree_|hash_)?map="(?P<key>{_SCALAR}),(?:(?P<value>{_SCALAR})|message)")'
    r'(?:,(?P<label>optional|required|repeated))?(?:,boxed)?,tag="(?P<tag>\d+)",?'
)


class TagError(Exception):
    """The sources or the list cannot be read, or a change is incompatible."""


@dataclass(frozen=True)
class Field:
    """A field of a message, or a value of an enum."""

    name: str
    type: str = ""
    """With its label, such as `repeated uint64`; empty for an enum's value."""
    reserved: bool = False

    def __str__(self) -> str:
        return f"{self.type} {self.name}".strip()


@dataclass
class Definition:
    """A message or an enum."""

    kind: str
    fields: dict[int, Field] = field(default_factory=dict)
    reserved: bool = False


Schema: TypeAlias = dict[str, Definition]


@dataclass(frozen=True)
class Item:
    """A Rust type that derives `Message`, `Oneof` or `Enumeration`."""

    name: str
    derive: str
    body: str


def read_sources(folder: Path) -> Schema:
    """Return the messages and enums of the Rust files in `folder`, without those of tests."""
    items = list(_find_items(folder))
    names = [item.name for item in items if item.name not in PARTS] + list(FOREIGN)
    for name in names:
        if names.count(name) > 1:
            raise TagError(f"Two types are named {name}. The list identifies a type by its name, so rename one.")
    types = {name: name for name in names} | FOREIGN
    oneofs = {item.name: item for item in items if item.derive == "Oneof"}

    schema: Schema = {}
    for item in sorted(items, key=lambda item: item.name in PARTS):
        if item.derive == "Oneof":
            if not any(re.search(rf'oneof = "(\w+::)*{item.name}"', owner.body) for owner in items):
                raise TagError(f"No message has the oneof {item.name}, so its tags cannot be listed.")
            continue
        name = PARTS.get(item.name, item.name)
        is_enum = item.derive == "Enumeration"
        fields = schema.setdefault(name, Definition("enum" if is_enum else "message")).fields
        for tag, found in _read_values(item) if is_enum else _read_fields(item, types, oneofs):
            # A part may declare a field of its message again, to replace the value.
            if tag in fields and not (item.name in PARTS and fields[tag] == found):
                raise TagError(f"{name} uses tag {tag} twice: for `{fields[tag]}` and for `{found}`.")
            fields[tag] = found
    return schema


def _find_items(folder: Path) -> Iterator[Item]:
    sources: dict[Path, str] = {}
    for path in sorted(folder.rglob("*.rs")):
        if not re.search(r"(^|[/_])tests(/|\.rs$)", path.relative_to(folder).as_posix()):
            code = re.sub(r"//.*", "", path.read_text(encoding="utf-8"))
            sources[path] = re.sub(_TEST_MODULE, "", code, flags=re.M | re.S)
    _expand_counters(sources)

    for path, code in sources.items():
        for match in re.finditer(_ITEM, code, flags=re.M | re.S):
            yield Item(match["name"], match["derive"], match["body"])
        for match in re.finditer(_TAG_MODULE, code, flags=re.M | re.S):
            yield Item(match["name"], "Enumeration", match["body"])
        # Every attribute and derive must be in an item. `merge_field` is a method of a handwritten `prost::Message`.
        rest = re.sub(_ITEM, "", code, flags=re.M | re.S)
        if unread := re.search(rf"prost\s*\(.*|{_DERIVE}|fn merge_field\b", rest):
            raise _unreadable(str(path), unread[0])


def _expand_counters(sources: dict[Path, str]) -> None:
    """Add the rows of `counter_table!` to the struct in `message_with_counters!`, as those macros do."""
    fields = ""
    for path, code in sources.items():
        if table := re.search(r"^macro_rules! counter_table \{.*?^\}", code, flags=re.M | re.S):
            for section, rows in re.findall(r"^ +(\w+) \{$(.*?)\}", table[0], flags=re.M | re.S):
                template = f"#[prost(uint64, tag = ${section}_tag)]"
                if template not in code:
                    raise _unreadable(str(path), f"{section} {{")
                sources[path] = sources[path].replace(template, "", 1)
                fields += re.sub(r'(\w+) = ("\d+"),', r"#[prost(uint64, tag = \2)] \1: u64,", rows)
    for path, code in sources.items():
        sources[path] = re.sub(
            r"counter_table!\(message_with_counters \{.*?struct \w+ \{",
            lambda opening: opening[0] + fields,
            code,
            flags=re.S,
        )


def _read_members(item: Item, pattern: str) -> Iterator[re.Match[str]]:
    """Match the whole body, so that no member is skipped."""
    rest = item.body.strip()
    while rest:
        member = re.match(_ATTRIBUTES + pattern, rest, flags=re.M)
        if not member:
            raise _unreadable(item.name, rest.partition("\n")[0])
        yield member
        rest = rest[member.end() :].lstrip()


def _read_values(item: Item) -> Iterator[tuple[int, Field]]:
    for value in _read_members(item, _VALUE):
        yield int(value["tag"]), Field(value["name"])


def _read_fields(item: Item, types: dict[str, str], oneofs: dict[str, Item]) -> Iterator[tuple[int, Field]]:
    for member in _read_members(item, _FIELD):
        options = re.sub(r"\s", "", member["options"])
        if (oneof := re.fullmatch(r'oneof="(?:\w+::)*(\w+)",tags="([\d,]+)",?', options)) and oneof[1] in oneofs:
            variants = list(_read_fields(oneofs[oneof[1]], types, {}))
            # prost encodes a variant that `tags` lacks, but never decodes it.
            if {tag for tag, _ in variants} != {int(tag) for tag in oneof[2].split(",")}:
                raise TagError(f"The `tags` of {item.name}.{member['name']} must be those of {oneof[1]}.")
            for tag, variant in variants:
                yield tag, Field(f"{member['name']}.{variant.name}", f"oneof {variant.type}")
        elif plain := re.fullmatch(_OPTIONS, options):
            yield int(plain["tag"]), Field(member["name"], _field_type(plain, member["rust"], types))
        else:
            raise _unreadable(item.name, f"#[prost({member['options']})]")


def _field_type(options: re.Match[str], rust: str, types: dict[str, str]) -> str:
    name: str | None = options["scalar"] or options["value"]
    if name is None:
        # The last name is the innermost type, as in `Option<Box<admin::Status>>`.
        innermost = re.findall(r"\w+|\(\)", options["enum"] or rust)[-1]
        if innermost not in types:
            raise TagError(f"{innermost} is no known message or enum. Do not use an alias, or add it to FOREIGN.")
        name = types[innermost]
    if options["key"]:
        return f"map<{options['key']}, {name}>"
    return f"{options['label']} {name}" if options["label"] else name


def _unreadable(place: str, code: str) -> TagError:
    return TagError(
        f"{place}: cannot read `{code.strip()}`. Write `#[prost(type, label, tag = ...)]` with an explicit tag, "
        "outside of macros, or extend .ci/tags.py."
    )


def read_list(text: str) -> Schema:
    """The inverse of `render`."""
    schema: Schema = {}
    fields = None
    for line in text.splitlines():
        if (opening := re.fullmatch(r"(reserved )?(message|enum) (\w+) \{", line)) and opening[3] not in schema:
            schema[opening[3]] = Definition(opening[2], reserved=bool(opening[1]))
            fields = schema[opening[3]].fields
        elif member := re.fullmatch(r"  (reserved )?(?:(.+) )?([\w.]+) = (\d+);", line):
            if fields is None or int(member[4]) in fields:
                raise TagError(f"{LIST}: `{line.strip()}` repeats a tag, or is outside of a message.")
            fields[int(member[4])] = Field(member[3], member[2] or "", reserved=bool(member[1]))
        elif line not in ("", "}") and not line.startswith("//"):
            raise TagError(f"{LIST}: `{line.strip()}` is malformed, or repeats a name.")
    if not schema:
        raise TagError(f"{LIST} is missing or empty. Restore it from git: the sources lack the reserved tags.")
    return schema


def render(schema: Schema) -> str:
    """Return the text of the list."""
    lines = [HEADER]
    for name, definition in sorted(schema.items()):
        lines.append(f"{'reserved ' if definition.reserved else ''}{definition.kind} {name} {{")
        for tag, member in sorted(definition.fields.items()):
            lines.append(f"  {'reserved ' if member.reserved else ''}{member} = {tag};")
        lines.append("}\n")
    return "\n".join(lines)


def find_conflicts(listed: Schema, current: Schema) -> Iterator[str]:
    """Yield a sentence for each change that `--write` must not accept."""
    for name, old in listed.items():
        new = current.get(name)
        if new is None:
            if not old.reserved:
                yield f"{name} is gone. Rename it by hand in {LIST}, or write `reserved` before it if it was removed."
        elif old.reserved or old.kind != new.kind:
            yield f"The name {name} belongs to an earlier {old.kind}. Choose another."
        else:
            yield from _find_field_conflicts(name, old.fields, new.fields)


def _find_field_conflicts(owner: str, listed: dict[int, Field], current: dict[int, Field]) -> Iterator[str]:
    current_names = {member.name for member in current.values()}
    for tag, old in listed.items():
        new = current.get(tag)
        if new is None:
            if not old.reserved and old.name in current_names:
                yield f"{owner}.{old.name} has left tag {tag}. If that is intended, mark it `reserved` in {LIST}."
        elif old.reserved:
            yield f"{owner}: `{new}` reuses tag {tag}, which is reserved for `{old}`. Choose a new tag."
        elif old.type != new.type:
            yield f"{owner}: tag {tag} changes its type, from `{old}` to `{new}`. Choose a new tag."
        elif old.name != new.name:
            yield (
                f"{owner}: `{new}` reuses tag {tag} of `{old}`. Choose a new tag. "
                f"If only the name has changed, rename it by hand in {LIST}."
            )


def merge(listed: Schema, current: Schema) -> Schema:
    """Return `current`, with whatever only `listed` has as reserved."""
    merged = dict(current)
    for name, old in listed.items():
        reserved = {tag: replace(member, reserved=True) for tag, member in old.fields.items()}
        if name in current:
            merged[name] = Definition(old.kind, reserved | current[name].fields)
        else:
            merged[name] = Definition(old.kind, reserved, reserved=True)
    return merged


def main(root: Path, *, write: bool) -> str | None:
    """Return why the check fails."""
    path = root / LIST
    text = path.read_text(encoding="utf-8") if path.exists() else ""
    try:
        listed = read_list(text)
        current = read_sources(root / "src")
    except TagError as error:
        return str(error)
    if conflicts := list(find_conflicts(listed, current)):
        return "\n".join(conflicts)
    updated = render(merge(listed, current))
    if updated != text:
        if not write:
            return f"{LIST} is outdated: run `make fix`."
        path.write_text(updated, encoding="utf-8")
    return None


if __name__ == "__main__":
    sys.exit(main(ROOT, write=sys.argv[1:] == ["--write"]))

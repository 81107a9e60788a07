"""`.ci/tags.py` lists the tags of messages, and refuses to reuse one or to change its type."""

import re

import pytest

import tags

SOURCE = """
#[derive(Clone, PartialEq, Message)]
pub struct Request {
    /// A comment may mention #[prost(anything)].
    #[prost(uint64, tag = "1")]
    pub number: u64, // a trailing comment
    #[prost(message, repeated, tag = "2")]
    entries: Vec<Entry>,
    #[prost(
        oneof = "Operation",
        tags = "3, 4"
    )]
    ask: Option<Operation>,
    #[prost(btree_map = "string, message", tag = "5")]
    states: BTreeMap<String, super::ConfState>,
    #[prost(enumeration = "Stage", tag = "6")]
    stage: i32,
}

#[derive(prost::Oneof)]
enum Operation {
    #[prost(message, tag = "3")]
    Status(()),
    #[prost(bytes = "vec", tag = "4")]
    Query(Vec<u8>),
}

#[derive(prost::Enumeration)]
#[repr(u8)]
enum Stage {
    Behind = 0,
    Ready = 1,
}

#[cfg(test)]
mod tests {
    #[derive(Message)]
    struct Newer {
        #[prost(uint64, tag = "99")]
        number: u64,
    }
}
"""
LISTED = """
message Request {
  uint64 number = 1;
  repeated eraftpb.Entry entries = 2;
  oneof Empty ask.Status = 3;
  oneof bytes ask.Query = 4;
  map<string, eraftpb.ConfState> states = 5;
  Stage stage = 6;
}

enum Stage {
  Behind = 0;
  Ready = 1;
}
"""
ENTRIES = '#[prost(message, repeated, tag = "2")]\n    entries: Vec<Entry>,'


@pytest.fixture
def root(tmp_path):
    (tmp_path / "src").mkdir()
    (tmp_path / "src/lib.rs").write_text(SOURCE)
    (tmp_path / tags.LIST).write_text(tags.HEADER + LISTED)
    return tmp_path


def edit(path, old, new):
    assert old in path.read_text()
    path.write_text(path.read_text().replace(old, new))


def assert_refused(root, word):
    """The check fails both before and after an attempt to regenerate the list, which changes nothing."""
    before = (root / tags.LIST).read_text()
    for write in (False, True, False):
        assert word in (tags.main(root, write=write) or "")
    assert (root / tags.LIST).read_text() == before


def regenerate(root):
    assert "outdated" in tags.main(root, write=False)
    assert tags.main(root, write=True) is None
    assert tags.main(root, write=False) is None
    return (root / tags.LIST).read_text()


def test_moving_types_to_another_file_changes_nothing(root):
    assert tags.main(root, write=False) is None
    (root / "src/lib.rs").rename(root / "src/moved.rs")
    assert tags.main(root, write=False) is None


def test_a_new_tag_needs_only_regeneration(root):
    edit(root / "src/lib.rs", "Ready = 1,", "Ready = 1,\n    Done = 2,")
    assert "  Done = 2;" in regenerate(root)


@pytest.mark.parametrize(
    ("old", "new", "word"),
    [
        ('uint64, tag = "1"', 'fixed64, tag = "1"', "changes its type"),
        ('uint64, tag = "1"', 'uint64, optional, tag = "1"', "changes its type"),
        ("Vec<Entry>", "Vec<ConfState>", "changes its type"),
        ("Status(())", "Status(Request)", "changes its type"),
        ('"string, message"', '"uint64, message"', "changes its type"),
        ('enumeration = "Stage"', "int32", "changes its type"),
        ("pub number", "pub timeout_ms", "reuses tag 1"),
        ("Ready = 1", "Failed = 1", "reuses tag 1"),
        ("Ready = 1", "Ready = 2", "has left tag 1"),
        ("Request", "Call", "is gone"),
        ('tag = "2"', 'tag = "1"', "tag 1 twice"),
        ('tag = "2"', 'tag = "4"', "tag 4 twice"),
        ('"3, 4"', '"3"', "must be those of Operation"),
        ('uint64, tag = "1"', "uint64", "cannot read"),
        ('tag = "2"', 'packed = "false", tag = "2"', "cannot read"),
        ('tag = "2"', "tag = $tag", "cannot read"),
        ("#[repr(u8)]", '#[prost(prost_path = "other")]', "cannot read"),
        ("#[derive(Clone, PartialEq, Message)]", "#[derive(Alias)]", "cannot read"),
        ("#[cfg(test)]", "impl Message for Raw {\n    fn merge_field() {}\n}\n#[cfg(test)]", "cannot read"),
        ("Vec<Entry>", "Entries", "no known message"),
    ],
)
def test_regeneration_does_not_accept_an_incompatible_or_unreadable_change(root, old, new, word):
    edit(root / "src/lib.rs", old, new)
    assert_refused(root, word)


@pytest.mark.parametrize("member", [ENTRIES, "Ready = 1,"], ids=["field", "value"])
def test_a_removed_tag_stays_reserved(root, member):
    edit(root / "src/lib.rs", member, "")
    assert regenerate(root).count("  reserved ") == 1
    (root / "src/lib.rs").write_text(SOURCE)
    assert_refused(root, "reserved")


def test_a_removed_message_keeps_its_name_and_tags(root):
    (root / "src/lib.rs").write_text(SOURCE[SOURCE.index("#[derive(prost::Enumeration)]") :])
    assert_refused(root, "is gone")
    edit(root / tags.LIST, "message Request", "reserved message Request")
    assert "  reserved uint64 number = 1;" in regenerate(root)
    (root / "src/lib.rs").write_text(SOURCE)
    assert_refused(root, "earlier message")


@pytest.mark.parametrize(("old", "new"), [("number", "sequence"), ("Stage", "Step")])
def test_a_rename_is_accepted_after_an_edit_of_the_list(root, old, new):
    edit(root / "src/lib.rs", old, new)
    assert_refused(root, "by hand")
    edit(root / tags.LIST, old, new)
    assert tags.main(root, write=False) is None


def test_an_emptied_list_is_not_regenerated(root):
    (root / tags.LIST).write_text("")
    assert_refused(root, "Restore it")


def test_two_modules_cannot_have_types_of_the_same_name(root):
    (root / "src/other.rs").write_text("#[derive(Message)]\nstruct Request {}\n")
    assert_refused(root, "Two types")


def test_an_appended_struct_shares_the_tags_of_its_message(root, monkeypatch):
    monkeypatch.setitem(tags.PARTS, "Extension", "Request")
    part = '#[derive(Message)]\nstruct Extension {\n    #[prost(bool, tag = "1")]\n    flag: bool,\n}\n'
    (root / "src/extension.rs").write_text(part)
    assert_refused(root, "tag 1 twice")


@pytest.mark.slow
def test_the_list_has_the_tags_that_macros_and_constants_declare():
    assert tags.main(tags.ROOT, write=False) is None
    listed = tags.read_list((tags.ROOT / tags.LIST).read_text())
    counters = re.findall(r'(\w+) = "(\d+)",', (tags.ROOT / "src/core/app_channel/counters.rs").read_text())
    assert counters
    for name, tag in counters:
        assert listed["Status"].fields[int(tag)] == tags.Field(name, "uint64")
    assert listed["tag"].fields[1] == tags.Field("OPEN")

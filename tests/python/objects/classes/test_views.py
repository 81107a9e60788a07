"""The signatures by which a replica runs the methods of the catalog's objects."""

import pytest

from aioraft.objects import Dict, Queue
from aioraft.objects._classes._signature import Signature
from aioraft.objects._evolution._registry._declarations import declaration_of
from aioraft.objects._evolution._registry._registered_object import RegisteredObject, revision_of
from aioraft.objects._evolution._registry._schema_adapters import SchemaAdapter

pytestmark = pytest.mark.unit

OF_THE_REPLICA = {"check", "decode", "function", "plain", "reply", "surplus", "write"}


@pytest.mark.parametrize("kind", [Dict[int], Queue[int]])
def test_a_view_takes_over_every_field_of_the_declared_signature(kind):
    schema = kind()._schema()
    declaration = declaration_of(schema)
    held = RegisteredObject(declaration.kind, declaration.keys, [revision_of(declaration, 0)], 0, None)
    view = SchemaAdapter(held.class_schema, held.history, 0, schema)
    names = {*vars(Signature(lambda self: None, {}, "")), *vars(Signature)} - OF_THE_REPLICA - {"result_shape"}
    fields = [it for it in names if it[0] != "_" and not callable(getattr(Signature, it, None))]
    for name, versions in schema.commands.items():
        for version, declared in versions.items():
            shown = view.signature(name, version)
            assert [it for it in fields if getattr(shown, it) != getattr(declared, it)] == []

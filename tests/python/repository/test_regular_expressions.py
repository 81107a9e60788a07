"""Every regular expression of the package takes linear time. Most of them read users' text on an event loop.

The patterns are found in the source, so a new one is covered too. Each gets texts that it nearly matches: a seeded
sample of its own language, of which one part is repeated.
"""

from __future__ import annotations

import ast
import importlib
import random
import re
import string
from re import _parser

import pytest

from tests import ROOT
from tests.support.growth import is_superlinear
from tests.support.thorough import rounds

SOURCES = {
    ".".join(path.relative_to(ROOT / "python").with_suffix("").parts).removesuffix(".__init__"): text
    for path in sorted((ROOT / "python/aioraft").rglob("*.py"))
    if "import re\n" in (text := path.read_text("utf-8"))
}

ANCHORED = {"match", "fullmatch"}
SEARCHING = {"search", "finditer", "findall", "split", "sub", "subn"}

PATTERN_FACTORIES = {"_token_pattern"}
"""The functions that may call `re.compile`, because their results become constants of their modules."""

CHARACTERS = string.printable + "é"
CATEGORIES = {
    "CATEGORY_DIGIT": r"\d",
    "CATEGORY_NOT_DIGIT": r"\D",
    "CATEGORY_SPACE": r"\s",
    "CATEGORY_NOT_SPACE": r"\S",
    "CATEGORY_WORD": r"\w",
    "CATEGORY_NOT_WORD": r"\W",
}


def uses_in(module_name):
    """Yield each pattern of a module with the method that applies it: "match", "fullmatch", or else "findall"."""
    variables = vars(importlib.import_module(module_name))
    tree = ast.parse(SOURCES[module_name])
    yield from uses_of_constants(tree, variables)
    for function in ast.walk(tree):
        if isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef) and function.name not in PATTERN_FACTORIES:
            assert "re.compile(" not in ast.unparse(function), f"make the pattern in {function.name} a constant"
    for call in ast.walk(tree):
        match call:
            case ast.Call(ast.Attribute(ast.Name("re"), method)) if method in ANCHORED | SEARCHING:
                # A NameError means that the pattern depends on local values, and so cannot be checked.
                pattern = eval(ast.unparse(call.args[0]), variables)
                yield re.compile(pattern), method if method in ANCHORED else "findall"


def uses_of_constants(tree, variables):
    attributes = {node.value: node.attr for node in ast.walk(tree) if isinstance(node, ast.Attribute)}
    loads = [node for node in ast.walk(tree) if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Load)]
    for name, value in variables.items():
        members = [*value, *value.values()] if isinstance(value, dict) else value
        for pattern in members if isinstance(members, list | tuple | set | frozenset) else [value]:
            if isinstance(pattern, re.Pattern):
                # A pattern that is passed on, or that is public, may be searched for.
                methods = {attributes.get(node) for node in loads if node.id == name}
                if not name.startswith("_"):
                    methods.add(None)
                for method in sorted({method if method in ANCHORED else "findall" for method in methods}):
                    yield pattern, method


def sample(items, chance, alphabet):
    """Return a text that the parsed pattern would match, apart from its assertions."""
    text = ""
    for operation, argument in items:
        match operation.name, argument:
            case "LITERAL", code:
                text += chr(code)
            case (("ANY" | "NOT_LITERAL"), _):
                text += chance.choice(alphabet)
            case "IN", members:
                candidates = chance.choices(alphabet, k=3) + chance.sample(CHARACTERS, len(CHARACTERS))
                text += next((char for char in candidates if is_in_set(char, members)), "")
            case "BRANCH", (_, branches):
                text += sample(chance.choice(branches), chance, alphabet)
            case (("MAX_REPEAT" | "MIN_REPEAT" | "POSSESSIVE_REPEAT"), (least, most, repeated)):
                count = chance.randint(least, min(most, least + 2))
                text += "".join(sample(repeated, chance, alphabet) for _ in range(count))
            case ("SUBPATTERN", (*_, inner)) | ("ATOMIC_GROUP", inner) | ("ASSERT", (1, inner)):
                text += sample(inner, chance, alphabet)
    return text


def is_in_set(char, members):
    for operation, argument in members:
        match operation.name:
            case "NEGATE":
                return not is_in_set(char, members[1:])
            case "LITERAL" if ord(char) == argument:
                return True
            case "RANGE" if argument[0] <= ord(char) <= argument[1]:
                return True
            case "CATEGORY" if re.match(CATEGORIES[argument.name], char):
                return True
    return False


def superlinear_input(pattern, method, count):
    """Return the parts of a text for which the method takes more than linear time; None if none is found."""
    chance = random.Random(0)
    parsed = _parser.parse(pattern.pattern, pattern.flags)
    apply = getattr(pattern, method)
    read = apply if isinstance(pattern.pattern, str) else lambda text: apply(text.encode("latin-1"))
    for _ in range(count):
        # Where the pattern allows any character, it also gets those that it is looking for.
        text = sample(parsed, chance, "a " + sample(parsed, chance, "a "))
        if not text:
            continue
        start = chance.choice([0, chance.randrange(len(text))])
        end = chance.choice([start + 1, chance.randint(start + 1, len(text))])
        parts = (text[:start], text[start:end], chance.choice(["", "!", "a", "\n", "\n!", text[end:] + "\0"]))
        if is_superlinear(read, parts):
            return parts
    return None


@pytest.mark.slow
@pytest.mark.parametrize("module_name", SOURCES)
def test_every_pattern_takes_linear_time(module_name):
    faults = {
        (pattern.pattern, method): parts
        for pattern, method in uses_in(module_name)
        if (parts := superlinear_input(pattern, method, rounds(150, nightly=3000)))
    }
    assert not faults


@pytest.mark.slow
def test_a_quadratic_pattern_is_detected():
    assert superlinear_input(re.compile(r"\[[^\]]*\]|\w+"), "findall", 3000)


def test_patterns_are_found_in_constants_in_collections_and_in_calls():
    assert len([*uses_in("aioraft.sqlite._refused_sql")]) == 3
    assert [method for _, method in uses_in("aioraft._binding._durations")] == ["fullmatch"]

"""The suite has every ready-made object, each of their methods and parameters, and every outcome of the models."""

import ast
import inspect
import pathlib
import sys

import pytest

import aioraft.objects
from tests.python.contract.declared import KINDS, make_objects
from tests.python.contract.lacking import public_methods
from tests.python.contract.sequences import ROUNDS, SEED, Sequence

HERE = pathlib.Path(__file__).parent


def steps_of(name):
    sequence = Sequence(name, SEED)
    return [step for _ in range(ROUNDS) for step in sequence.round()]


def calls_in_tests(name):
    """Yield the method and the keywords of each call on a variable with the object's name, as `jobs.get(lease=1)`."""
    for file in "test_waiting_calls.py", "test_background_loops.py":
        for node in ast.walk(ast.parse((HERE / file).read_text())):
            match node:
                case ast.Call(ast.Attribute(ast.Name(target), method), _, keywords) if target == name:
                    yield method, [keyword.arg for keyword in keywords]


def ready_made():
    classes = filter(inspect.isclass, (getattr(aioraft.objects, name) for name in aioraft.objects.__all__))
    return [kind for kind in classes if aioraft.Replicated in kind.__mro__[1:]]


@pytest.mark.parametrize("kind", ready_made())
def test_every_public_method_is_called_with_each_of_its_options(kind):
    calls = []
    for name in (name for name, target in make_objects(KINDS).items() if isinstance(target, kind)):
        calls += [*calls_in_tests(name), *((step.method, step.arguments) for step in steps_of(name))]
    assert {method for method, _ in calls} == public_methods(kind)

    options = {
        (method, name)
        for method in public_methods(kind)
        for name, parameter in inspect.signature(inspect.unwrap(getattr(kind, method))).parameters.items()
        if parameter.default is not parameter.empty
    }
    assert options - {(method, name) for method, names in calls for name in names} == set()


@pytest.mark.slow
def test_the_sequences_reach_every_line_of_the_models():
    """After a change of a model, this may need other `_weights`, or another `SEED`."""
    missed = {
        (str(file), statement.lineno)
        for file in (HERE / "contract_models").glob("*.py")
        for function in ast.walk(ast.parse(file.read_text()))
        if isinstance(function, ast.FunctionDef)
        for outer in function.body[bool(ast.get_docstring(function)) :]
        for statement in ast.walk(outer)
        if isinstance(statement, ast.stmt)
    }

    def trace(frame, event, argument):
        missed.discard((frame.f_code.co_filename, frame.f_lineno))
        return trace if "contract_models" in frame.f_code.co_filename else None

    former = sys.gettrace()
    sys.settrace(trace)
    try:
        for name in KINDS:
            steps_of(name)
    finally:
        sys.settrace(former)
    assert missed == set()

"""Reads definitions from the source, which has annotations as they were written and the docstrings of fields."""

import ast
import inspect
import sys
from collections.abc import Iterator
from functools import cache
from itertools import pairwise
from typing import Any, NamedTuple


class Field(NamedTuple):
    name: str
    annotation: str
    description: str


@cache
def module_of(name: str) -> ast.Module:
    return ast.parse(inspect.getsource(sys.modules[name]))


def definition_of(thing: Any) -> Any:
    """Return the syntax tree of a class or function; of an overloaded function, that of its implementation."""
    statements = reversed(module_of(thing.__module__).body)
    return next(each for each in statements if getattr(each, "name", "") == thing.__name__)


def fields_of(kind: type) -> Iterator[Field]:
    """Yield the public fields of a class, or the members of an enum."""
    for statement, following in pairwise([*definition_of(kind).body, None]):
        match statement:
            case ast.AnnAssign(target=ast.Name(id=name), annotation=form):
                pass
            case ast.Assign(targets=[ast.Name(id=name)], value=ast.Constant() as form):
                pass
            case _:
                continue
        if not name.startswith("_"):
            description = ast.literal_eval(following.value) if isinstance(following, ast.Expr) else ""
            yield Field(name, ast.unparse(form), inspect.cleandoc(description))

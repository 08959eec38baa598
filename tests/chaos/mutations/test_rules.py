"""Every patch still fits the code that it replaces, and every rule has a detector. No mutant is run here."""

import inspect
from functools import cached_property

import pytest

from chaos.mutations.by_seeds import CHECKS
from chaos.mutations.markers import marked_files
from chaos.mutations.rules import RULES


def misfit(original, replacement):
    """Return why the replacement cannot take the calls of the original, if so."""
    if isinstance(original, property | cached_property) and inspect.isfunction(replacement):
        return "a function replaces a property"
    if inspect.isfunction(original) and not callable(replacement):
        return "a value or property replaces a function"
    original = getattr(original, "__func__", original)
    replacement = getattr(replacement, "__func__", replacement)
    if not inspect.isfunction(original) or not inspect.isfunction(replacement):
        return None
    parameters = inspect.signature(original).parameters.values()
    required = [each for each in parameters if each.default is each.empty]
    try:
        for given in (parameters, required):
            positional = [each for each in given if each.kind <= each.POSITIONAL_OR_KEYWORD]
            keywords = {each.name: each for each in given if each.kind is each.KEYWORD_ONLY}
            inspect.signature(replacement).bind(*positional, **keywords)
    except TypeError as error:
        return f"{error}; the original takes ({', '.join(each.name for each in parameters)})"
    return None


def test_every_patch_fits_what_it_replaces():
    problems = []
    for rule in RULES.values():
        for patch in rule.broken:
            problem = "does not exist"
            if patch.name in vars(patch.owner):
                original = vars(patch.owner)[patch.name]
                problem = misfit(original, patch.wrap(original))
            if problem:
                problems.append(f"{rule.name}: {patch.owner.__name__}.{patch.name}: {problem}")
    assert not problems, "\n".join(problems)


@pytest.mark.parametrize(
    "original", [lambda: 0, lambda a, b: 0, lambda a, b=0: 0, lambda a=0: 0, lambda a, *, b: 0, property(lambda a: 0)]
)
def test_a_changed_signature_is_noticed(original):
    assert misfit(original, lambda a: 0)


def test_every_rule_has_a_detector_and_every_detector_a_rule():
    assert {*marked_files(), *CHECKS} == set(RULES)


def test_descriptions_are_sentences():
    assert [rule.name for rule in RULES.values() if not rule.description.endswith(".")] == []

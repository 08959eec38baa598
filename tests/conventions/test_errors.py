"""Every error states whether the write may have happened, and does so after being sent over the network."""

import inspect

import pytest

from kvstore.core import errors
from kvstore.core.errors import BY_CODE, KvError, error_from_wire

ALL = [kind for _, kind in sorted(inspect.getmembers(errors, inspect.isclass)) if issubclass(kind, KvError)]
KINDS = [kind for kind in ALL if kind is not KvError]
EXIT_CODES = {1, 2, 3, 4, 5, 6, 7, 8, 10}  # 0 is success, 130 is Ctrl-C: errors must not use them


def test_errors_are_found() -> None:
    assert len(KINDS) > 20
    assert all(kind.__module__ == errors.__name__ for kind in KINDS)


@pytest.mark.parametrize("kind", KINDS)
def test_every_error_declares_definite_and_retryable(kind: type[KvError]) -> None:
    """Each class must set them itself, not inherit them from a parent with other values."""
    assert isinstance(vars(kind).get("definite"), bool)
    assert isinstance(vars(kind).get("retryable"), bool)
    assert kind("x").maybe_applied is not kind.definite


@pytest.mark.parametrize("kind", KINDS)
def test_every_error_has_a_message_and_an_exit_code(kind: type[KvError]) -> None:
    assert (kind.__doc__ or "").strip(), "the first line of the docstring is the default message"
    assert str(kind()).strip()
    assert kind.exit_code in EXIT_CODES


@pytest.mark.parametrize("kind", KINDS)
def test_every_error_can_be_sent(kind: type[KvError]) -> None:
    sent = kind("words", node="n1")
    received = error_from_wire(sent.code, str(sent), sent.facts)
    assert (type(received), str(received), received.facts) == (kind, "words", {"node": "n1"})


def test_every_error_is_in_the_module_docstring() -> None:
    """The overview in the module's docstring must list all errors."""
    documented = errors.__doc__ or ""
    assert [
        kind.__name__ for kind in KINDS if kind.__name__ not in documented and kind.__name__ != "UnknownError"
    ] == []


def test_codes_are_unique() -> None:
    assert sorted(BY_CODE) == sorted(kind.code for kind in KINDS)


def test_an_error_of_a_newer_node_is_indefinite() -> None:
    """An unknown error is treated as indefinite, which is always safe."""
    assert error_from_wire("InventedLater", "words", {}).maybe_applied


def test_an_error_without_definite_is_refused() -> None:
    with pytest.raises(TypeError, match="definite"):
        type("Silent", (KvError,), {})

"""Global options and the parsing of their values."""

import pytest

from kvstore.cli.global_options import GlobalOptions, convert, flag_from, number_from
from kvstore.cli.parameters import ArgumentType, Option


@pytest.mark.parametrize(("wrong", "convert"), [("-3", number_from), ("1.5", number_from), ("maybe", flag_from)])
def test_an_invalid_value_is_named(wrong: str, convert: object) -> None:
    assert callable(convert)
    with pytest.raises(ValueError, match=wrong):
        convert(wrong)


def test_settings_from_variables() -> None:
    variables = {"KVSTORE_KEYSPACE": "carts", "KVSTORE_YES": "1", "KVSTORE_QUIET": "off", "KVSTORE_URL": "kv://h"}
    assert GlobalOptions.from_environment(variables) == GlobalOptions(keyspace="carts", yes=True, cluster="kv://h")
    assert GlobalOptions.from_environment({}) == GlobalOptions()


def test_an_option_overrides_a_variable() -> None:
    assert GlobalOptions(output="json", quiet=True).with_given(
        {"output": "csv", "quiet": None, "other": 1}
    ) == GlobalOptions(output="csv", quiet=True)


def test_choices_are_checked() -> None:
    option = Option("output", kind=ArgumentType.CHOICE, choices=("a", "b"))
    assert convert(option, "a") == "a"
    with pytest.raises(ValueError, match="'c' is not one of a, b"):
        convert(option, "c")


def test_the_keyspace_option_is_told_from_the_variable() -> None:
    """A restore with `-k` must not replace all keyspaces because KVSTORE_KEYSPACE names the same one."""
    settings = GlobalOptions.from_environment({"KVSTORE_KEYSPACE": "carts"}).with_given({"keyspace": None})
    assert not settings.has_keyspace_option
    assert settings.with_given({"keyspace": "carts"}).with_given({"quiet": True}).has_keyspace_option

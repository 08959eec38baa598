"""Click's parser, help, completion and the shell are derived from one definition, and agree."""

from dataclasses import replace

import click
import pytest

from kvstore.cli import help as help_module
from kvstore.cli.commandline import Verbs, parse_words
from kvstore.cli.completion import NameSources, candidates
from kvstore.cli.entry_point import make_registry
from kvstore.cli.global_options import GLOBAL_OPTIONS
from kvstore.cli.lexer import Word, split
from kvstore.cli.parameters import ArgumentType, Option
from kvstore.cli.registry import Availability, CliCommand, Parsed, Registry
from kvstore.cli.results import CliResult

REGISTRY = make_registry()
ALL = pytest.mark.parametrize("command", REGISTRY.commands, ids=lambda command: command.name)
IN_CLI = pytest.mark.parametrize("command", list(REGISTRY.at(Availability.CLI)), ids=lambda command: command.name)
IN_SHELL = pytest.mark.parametrize("command", list(REGISTRY.at(Availability.SHELL)), ids=lambda command: command.name)


@ALL
def test_every_command_has_a_summary(command: CliCommand) -> None:
    assert command.summary
    assert not command.summary.endswith(".")
    assert command.section in help_module.SECTIONS
    for option in command.options:
        assert option.help, option.name
        assert option.kind is not ArgumentType.CHOICE or option.choices


@ALL
def test_the_syntax_names_every_word_and_option(command: CliCommand) -> None:
    for argument in command.arguments:
        assert str(argument) in command.syntax
    for option in command.options:
        assert str(option) in command.syntax


@IN_CLI
def test_click_has_the_options_of_the_registry(command: CliCommand) -> None:
    program: click.Command = Verbs(REGISTRY, lambda *_: 0)
    for name in command.path:
        assert isinstance(program, click.Group)
        with program.make_context("kvstore", [], resilient_parsing=True) as ctx:
            assert name in program.list_commands(ctx)
            found = program.get_command(ctx, name)
        assert found is not None
        program = found
    flags = {flag for param in program.params for flag in param.opts if isinstance(param, click.Option)}
    expected = {flag for option in REGISTRY.options_of(command) for flag in option.flags}
    assert flags == expected | {"--help", "-h"}


@IN_CLI
def test_help_shows_syntax_options_and_examples(command: CliCommand) -> None:
    text = help_module.command_help(command, REGISTRY, Availability.CLI)
    assert text.startswith(f"kvstore {command.syntax}")
    for option in REGISTRY.options_of(command):
        assert option.long in text
        assert option.help in text
    for example in command.examples:
        assert f"kvstore {example.line}" in text


@IN_SHELL
def test_help_in_the_shell_has_no_options_of_every_verb(command: CliCommand) -> None:
    text = help_module.command_help(command, REGISTRY, Availability.SHELL)
    assert text.startswith(command.syntax)
    assert "--key-format" not in text
    assert all(option.long in text for option in command.options)


@pytest.mark.parametrize("where", [Availability.CLI, Availability.SHELL])
def test_the_overview_lists_every_command_once(where: Availability) -> None:
    text = help_module.overview(REGISTRY, where)
    for command in REGISTRY.at(where):
        entry = f"\n  {command.call if where is Availability.SHELL and len(command.path) == 1 else command.path[0]} "
        section = f"\n{text}".partition(f"\n\n{command.section}")[2].partition("\n\n")[0]
        assert section.count(entry) == 1, command.name
        if len(command.path) == 1:
            assert command.summary in text
    assert ("\\?" in text) == (where is Availability.SHELL)


@IN_SHELL
def test_the_shell_completes_every_command_and_option(command: CliCommand) -> None:
    first = [found.text for found in candidates(REGISTRY, command.path[0][:2], NameSources())]
    assert command.path[0] in first
    if len(command.path) > 1:
        assert command.path[1] in [found.text for found in candidates(REGISTRY, f"{command.path[0]} ", NameSources())]
    options = [found.text for found in candidates(REGISTRY, f"{command.name} -", NameSources())]
    if not any(argument.kind is ArgumentType.LINE for argument in command.arguments):
        assert options == [
            option.long
            for option in REGISTRY.options_of(command)
            if option.name not in ("cluster", "user", "password_file")
        ]


@ALL
def test_examples_parse(command: CliCommand) -> None:
    """Every example in help is a valid command."""
    for example in command.examples:
        line = example.line.split(" > ")[0].split(" < ")[0]
        words = split(line).words
        where = Availability.CLI if command.where & Availability.CLI else Availability.SHELL
        found, _ = REGISTRY.find(words, where)
        assert found is command, example.line
        if where is Availability.CLI:
            verbs = Verbs(REGISTRY, lambda *_: 0)
            with verbs.make_context("kvstore", list(words)) as ctx:
                assert verbs.invoke(ctx) == 0
        else:
            parse_words(command, words[1:], REGISTRY)


def test_every_global_option_has_a_variable() -> None:
    for option in GLOBAL_OPTIONS:
        assert option.variables[0] == f"KVSTORE_{option.name.upper()}"


def test_unimplemented_verbs_are_absent() -> None:
    heads = {command.path[0] for command in REGISTRY.commands}
    assert "trace" not in heads


def nothing(context: object, parsed: object) -> CliResult:
    return CliResult()


PLAIN = CliCommand(("plain",), "does nothing", nothing, section="data")


def test_two_commands_of_one_name_are_a_mistake() -> None:
    with pytest.raises(AssertionError, match="same name"):
        Registry((PLAIN, PLAIN), (), lambda given: NameSources())


def test_an_option_must_not_hide_a_global_one() -> None:
    command = replace(PLAIN, options=(Option("other", "-o", ArgumentType.TEXT),))
    with pytest.raises(AssertionError, match="two parts of plain"):
        Registry((command,), GLOBAL_OPTIONS, lambda given: NameSources())


def test_options_of_a_group_are_shown_as_alternatives() -> None:
    options = (
        Option("one", kind=ArgumentType.FLAG, group="g"),
        Option("two", kind=ArgumentType.NUMBER, group="g"),
        Option("three"),
    )
    assert replace(PLAIN, options=options).syntax == "plain [--one | --two N] [--three THREE]"


def test_verbs_are_found_in_any_case() -> None:
    assert REGISTRY.find([Word("KEYSPACE"), Word("List"), Word("x")], Availability.SHELL)[1] == 2
    assert REGISTRY.find([Word("GET"), Word("K")], Availability.SHELL)[1] == 1
    assert REGISTRY.find([Word("\\timing")], Availability.CLI) == (None, 0)
    assert REGISTRY.find([], Availability.SHELL) == (None, 0)


def test_parsed_words() -> None:
    parsed = Parsed({"key": Word("a"), "many": (Word("b"), Word("c")), "flag": None, "n": 3, "t": 0.5, "none": None})
    assert parsed.word("key") == "a"
    assert parsed.words("key") == ("a",)
    assert parsed.words("many") == ("b", "c")
    assert parsed.words("none") == ()
    assert (parsed.flag("flag"), parsed.number("n"), parsed.seconds("t"), parsed.text("none")) == (False, 3, 0.5, None)
    with pytest.raises(KeyError):
        parsed.text("misspelt")

"""The corpus: seeds that find the faults of earlier revisions, and the commits that fixed these.

`python -m chaos corpus` runs them. A seed stands for the same run only while clients and faults are drawn in the same
way. Therefore a fault is also kept as a rule of `chaos/mutations`: with the rule broken the fault is back, and the seed
must find it. When it no longer does, `python -m chaos mutants RULE` finds another seed.

Exit status: 0 if all pass, 1 if one fails. The last line begins with `valid` or `invalid`.
"""

import sys
import tomllib
from collections.abc import Iterable, Iterator
from datetime import date
from itertools import groupby
from pathlib import Path

import click
import msgspec

from chaos.mutations.rules import RULES
from chaos.simulation.command import SECONDS_DEFAULT, reports, run_guarded
from chaos.simulation.run import Report
from kvstore.core.errors import ConfigError

REQUIRED_FIELDS = ("mode", "seed", "found", "what")
CORPUS = Path(__file__).with_name("corpus.toml")


class KnownSeed(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A seed that once failed."""

    mode: str
    seed: int
    found: date
    what: str
    fixed_in: str = ""
    """The commit that fixed it; empty while it still fails."""
    rule: str = ""
    """The rule whose violation is the fault; empty until there is one."""
    seconds: int = SECONDS_DEFAULT
    quick: bool = False
    """Whether the test suite runs it; there is no time for all of them."""

    @property
    def parameters(self) -> tuple[str, int, int]:
        """The parameters that determine the run."""
        return self.mode, self.seed, self.seconds


def read_corpus(path: Path = CORPUS) -> list[KnownSeed]:
    """Return all seeds of the corpus. Raise ConfigError."""
    try:
        table = tomllib.loads(path.read_text("utf-8-sig"))
        return msgspec.convert(table.get("seed", []), list[KnownSeed])
    except (tomllib.TOMLDecodeError, msgspec.ValidationError) as error:
        raise ConfigError(f"{path}: {error}") from error


def add_seed(kept: KnownSeed, path: Path = CORPUS) -> bool:
    """Append a seed to the file unless the same run is in it. Return whether it was added."""
    if any(kept.parameters == other.parameters for other in read_corpus(path)):
        return False
    usual = msgspec.structs.asdict(KnownSeed(kept.mode, kept.seed, kept.found, kept.what))
    facts = msgspec.structs.asdict(kept)
    lines = [
        f"{name} = {_value(facts[name])}\n" for name in facts if name in REQUIRED_FIELDS or facts[name] != usual[name]
    ]
    with path.open("a", encoding="utf-8") as file:
        file.write("\n[[seed]]\n" + "".join(lines))
    return True


def reproduces(kept: KnownSeed) -> bool:
    """Return whether the seed finds the fault when the rule is broken."""
    with RULES[kept.rule].broken():
        return not run_guarded(kept.seed, kept.seconds, kept.mode).valid


def run_seeds(kept: Iterable[KnownSeed], processes: int = 1) -> Iterator[tuple[KnownSeed, Report]]:
    """Run the seeds, and yield each with its report. Seeds of one mode run together."""
    for (mode, seconds), group in groupby(kept, lambda each: (each.mode, each.seconds)):
        seeds = list(group)
        yield from zip(seeds, reports([each.seed for each in seeds], seconds, processes, mode), strict=True)


def _value(value: object) -> str:
    return value.isoformat() if isinstance(value, date) else msgspec.json.encode(value).decode()


@click.command()
@click.option("--mode", help="Only seeds of this mode.")
@click.option(
    "--processes", type=click.IntRange(1), default=1, show_default=True, help="Number of seeds run in parallel."
)
def corpus(mode: str | None, processes: int) -> None:
    """Run every seed that once failed, and check that it would find its fault again."""
    kept = [each for each in read_corpus() if mode in (None, each.mode)]
    if not kept:
        raise click.BadParameter(f"the corpus has no seeds of mode {mode}")
    failed = 0
    for each in kept:
        if each.rule and not reproduces(each):
            failed += 1
            click.echo(f"{each.mode} {each.seed} no longer finds its fault, the violation of {each.rule}")
    for each, report in run_seeds(kept, processes):
        if not report.valid:
            failed += 1
            click.echo(f"{each.mode} {each.seed}: {report.message}")
            click.echo(f"  once: {each.what}")
    if failed:
        click.echo(f"invalid: {failed} failures on {len(kept)} seeds")
    else:
        click.echo(f"valid: all {len(kept)} seeds that once failed pass")
    sys.exit(1 if failed else 0)

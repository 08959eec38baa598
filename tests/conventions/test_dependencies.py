"""Every dependency that pyproject.toml installs for users is imported, and released extras still exist."""

import tomllib
from importlib.metadata import packages_distributions
from pathlib import Path
from re import findall, match

from packaging.requirements import Requirement

from tests.support.repository import imports_of

ROOT = Path(__file__).parents[2]
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
EXTRAS = PROJECT["optional-dependencies"]


def name_in(requirement: str) -> str:
    found = match(r"[\w-]+", requirement)
    assert found is not None
    return found[0].lower()


def test_every_dependency_is_imported() -> None:
    optional = [line for name, lines in EXTRAS.items() if name not in ("dev", "examples") for line in lines]
    distributions = packages_distributions()
    installed = {name.lower().replace("_", "-") for names in distributions.values() for name in names}
    names = set(map(name_in, PROJECT["dependencies"]))
    names |= {name for line in optional if (name := name_in(line)) in installed}
    roots = {name.partition(".")[0] for file in (ROOT / "kvstore").rglob("*.py") for name in imports_of(file)}
    used = {distribution.lower().replace("_", "-") for root in roots for distribution in distributions.get(root, ())}
    assert len(names) > 10 and names - used == set()


def test_the_constraints_pin_an_allowed_version_of_each_dependency() -> None:
    pins = findall(r"(?m)^([\w-]+)==(\S+)", (ROOT / "constraints.txt").read_text())
    for needed in map(Requirement, [*PROJECT["dependencies"], *EXTRAS["dev"]]):
        versions = [version for name, version in pins if name == needed.name]
        assert versions and all(version in needed.specifier for version in versions), needed


def test_no_message_or_page_advises_an_extra_by_the_name_that_another_project_has_on_pypi() -> None:
    files = [*ROOT.glob("kvstore/**/*.py"), *ROOT.glob("*.md"), *ROOT.glob("docs/*/*.md")]
    assert [file for file in files if "kvstore[" in file.read_text(encoding="utf-8")] == []

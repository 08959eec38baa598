"""Other revisions are checked out from git, where it knows them."""

import subprocess

import pytest

from chaos.mixed_versions.revisions import checkout, node_command
from kvstore.core.errors import ConfigError


def test_a_revision_runs_its_own_code() -> None:
    try:
        with checkout("HEAD") as tree:
            command = [*node_command(tree)[:4], "-c", "import kvstore; print(kvstore.__file__)"]
            result = subprocess.run(command, capture_output=True, text=True, check=True).stdout
            assert result.startswith(f"{tree}/kvstore/")
        assert not tree.exists()
    except ConfigError as error:
        pytest.skip(f"no git history here: {error}")


def test_a_revision_that_git_does_not_have_is_refused() -> None:
    with pytest.raises(ConfigError, match="revision no-such-revision"), checkout("no-such-revision"):
        pass

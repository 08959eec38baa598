"""The failures of `ssh`. A script stands in for it."""

import pytest

from kvstore.core.errors import ConfigError
from kvstore.deploy.ssh import Ssh


@pytest.mark.parametrize(("status", "is_unreachable"), [(255, True), (0, False)])
def test_only_a_failure_of_ssh_itself_means_that_the_host_is_unreachable(tmp_path, monkeypatch, status, is_unreachable):
    (tmp_path / "ssh").write_text(f"#!/bin/sh\necho the reason\nexit {status}\n")
    (tmp_path / "ssh").chmod(0o700)
    monkeypatch.setenv("PATH", str(tmp_path))
    ssh = Ssh(wheel=b"", python="python3", uses_sudo=False, ask_password=pytest.fail)
    with pytest.raises(ConfigError, match="the reason") as failure, ssh.connect("db1"):
        pass
    assert failure.value.facts.get("is_unreachable", False) == is_unreachable

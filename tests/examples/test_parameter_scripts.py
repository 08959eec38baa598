"""The scripts of the parameter server, and its rights, on real processes."""

import pytest

from kvstore.core.errors import PermissionDenied
from kvstore.testing import LocalCluster
from tests.support.examples.scripts import run_script

pytest.importorskip("sklearn")
pytestmark = [pytest.mark.heavy, pytest.mark.cluster]


@pytest.mark.program("parameter_server")
def test_training_survives_killed_nodes_and_workers():
    printed = run_script("parameter_server", "--workers", 2, "--iterations", 30)
    assert printed.count("the leader of the first block") == printed.count("killed worker 0") == 3
    assert printed.endswith("all results agree with one process\n")


@pytest.mark.program("parameter_curves")
def test_a_picture_is_drawn(tmp_path):
    pytest.importorskip("matplotlib")
    assert run_script("parameter_curves", "failure", "--out", tmp_path).count("a server killed") == 2
    assert (tmp_path / "parameter-failure.png").read_bytes().startswith(b"\x89PNG")


def test_workers_need_to_read_and_write_and_observers_to_read(tmp_path):
    (tmp_path / "password").write_text("a long password")
    with LocalCluster(nodes=1, settings={"auth": {"root_password_file": str(tmp_path / "password")}}) as cluster:
        root = cluster.client()
        for name, rights in (("trainer", ["read", "write"]), ("observer", ["read"])):
            root.access.add_role(name)
            root.access.grant(name, rights, "default", "parameters/")
            root.access.add_user(name, "another-password", roles=[name])
        trainer, observer = (cluster.client(user=name, password="another-password") for name in ("trainer", "observer"))
        trainer.parameters("parameters/p", (1,)).worker(0).push([3])
        observed = observer.parameters("parameters/p", (1,))
        assert observed.pull().tolist() == [3]
        for refused in (lambda: observed.worker(0), lambda: trainer.parameters("elsewhere", (1,))):
            with pytest.raises(PermissionDenied):
                refused()
        before, url = list(root.scan()), cluster.url.replace("//", "//trainer:another-password@")
        assert "all results agree" in run_script("parameter_server", "--url", url, "--workers", 1, "--iterations", 10)
        assert list(root.scan()) == before

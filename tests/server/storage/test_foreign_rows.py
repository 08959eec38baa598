"""A data file that does not belong to the manifest beside it."""

import shutil
from pathlib import Path

import pytest

from kvstore.core.errors import NotReady
from kvstore.local.cluster import ProcessCluster
from kvstore.local.topology import Topology

pytestmark = pytest.mark.cluster


def test_swapped_data_files_are_refused_and_can_be_swapped_back(tmp_path: Path) -> None:
    with ProcessCluster.create(Topology.plain(3), folder=tmp_path / "cluster") as cluster:
        one, two = (cluster.data_path(n) / "data" for n in (1, 2))

        def swap() -> None:
            one.rename(tmp_path / "aside")
            two.rename(one)
            (tmp_path / "aside").rename(two)

        cluster.stop(1)
        cluster.stop(2)
        swap()
        for n in (1, 2):
            cluster.start(n, wait=False)
            with pytest.raises(NotReady, match="belongs to another node than its manifest"):
                cluster.wait_ready([n], 20)
        swap()
        cluster.launch()
        assert "older copy" not in cluster.logs(1, 0)


def test_the_data_file_of_another_cluster_is_refused_after_a_change_of_members(tmp_path: Path) -> None:
    with ProcessCluster.create(Topology.plain(1, "staging"), folder=tmp_path / "staging") as staging:
        staging.stop(1)
        shutil.copytree(staging.data_path(1) / "data", tmp_path / "rows")
    with ProcessCluster.create(Topology.plain(3, "shop"), folder=tmp_path / "shop") as cluster:
        node = cluster.add_node()
        cluster.stop(node)
        shutil.rmtree(cluster.data_path(node) / "data")
        shutil.copytree(tmp_path / "rows", cluster.data_path(node) / "data")
        with pytest.raises(NotReady, match="belongs to another cluster than its manifest"):
            cluster.start(node)

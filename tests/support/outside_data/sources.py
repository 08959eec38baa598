"""The repositories on GitHub, each with the commit and the files that our tests read."""

from pathlib import Path
from typing import NamedTuple

CLONES = Path(__file__).parents[3] / ".cache" / "outside-data"
COMMAND = "python3 -m tests.support.outside_data"


class Source(NamedTuple):
    repository: str
    commit: str
    paths: tuple[str, ...]
    """The files and folders to check out. Some of the repositories have hundreds of megabytes of others."""

    @property
    def clone(self):
        """The name has the commit, so that no test reads the clone of an earlier one."""
        return CLONES / f"{Path(self.repository).name}-{self.commit[:8]}"


SOURCES = {
    "porcupine": Source(
        "anishathalye/porcupine", "55508eb201b314c218d7e8412c3ea4b9499a5f53", ("porcupine_test.go", "test_data")
    ),
    "knossos": Source(
        "jepsen-io/knossos",
        "9b2c79e93c601fff49d7886963cc4fd7b61b728d",
        ("data/cas-register", "data/multi-register", "data/mutex/bad/etcd.edn"),
    ),
    "elle": Source(
        "jepsen-io/elle",
        "ccdee6fab6c816a605ed24f72723747af054adf8",
        ("histories/huge-scc.edn", "histories/si-without-g-single.edn"),
    ),
    "elle_cli": Source(
        "ligurio/elle-cli",
        "0e3fd6ea923f8c2f1ee89f153e0e413530b1fa43",
        ("test.sh", "histories/elle", "histories/jepsen"),
    ),
    "hermitage": Source("ept/hermitage", "000346ffae2963d257553bc34a67cbbee23c3d0b", ("README.md",)),
    "cobra": Source(
        "DBCobra/CobraLogs",
        "12e4421a1eb7f276d2de36608980dd3e535de64d",
        (
            "one-shot-chengRW/chengRW-100",
            "one-shot-chengRW/chengRW-300",
            "one-shot-chengRW/chengRW-1000",
            "ser-violation/cock-G2",
            "ser-violation/yuga-G2-a",
        ),
    ),
    "polysi": Source(
        "hengxin/PolySI-PVLDB2023-Artifacts",
        "f16891b013b02a6e6e314eeabe4a7c4dd1e7edb9",
        (
            "artifact/PolySIHistories/violations",
            "artifact/PolySIHistories/fig7/10_100_15_10000_0.5_uniform/hist-00000",
            "artifact/PolySIHistories/fig7/20_10_15_10000_0.5_uniform/hist-00000",
        ),
    ),
    "isovista": Source("hengxin/IsoVista", "3547971f2eaf308507b25d620e9b6f3e35eb8129", ("history/bugs",)),
    "etcd_raft": Source(
        "etcd-io/raft", "cdfbeed3149e6dd1c7881853d8ed5993ffcd6be2", ("confchange/testdata", "quorum/testdata")
    ),
    "anna_cli": Source("hydro-project/anna", "53956c9c7bc5a5e966872d36a45fc8f002480678", ("tests/simple",)),
    "pbs": Source(
        "pbailis/cassandra-pbs",
        "82f83b0d7f79957f2d9338e4213fba3f6d77a733",
        ("pbs/latencymodels/generatedyammer.latencymodel",),
    ),
}

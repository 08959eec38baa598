"""Makes a fixture from a revision of this repository: `python -m tests.upgrade.make_fixture REVISION`.

It is two databases that this revision wrote, one stopped and one killed with its journal not taken over, and the facts
of `fixtures.py`, packed into a few kilobytes.
"""

import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

from chaos.mixed_versions.revisions import ROOT, checkout

DATA = ROOT / "tests" / "upgrade" / "data"
ENDS = ("stopped", "killed")


def make(revision: str, file: Path) -> None:
    """Write the fixture."""
    script = str(Path(__file__).with_name("fixtures.py"))
    with checkout(revision) as tree, tempfile.TemporaryDirectory() as folder:
        for end in ENDS:
            place = Path(folder) / end
            place.mkdir()
            command = [sys.executable, "-P", script, str(place), end]
            subprocess.run(command, env={"PYTHONPATH": str(tree)}, cwd=folder, check=end == "stopped")
        with tarfile.open(file, "w:xz", preset=9) as packed:
            packed.add(folder, arcname=".", filter=_without_locks)
    print(f"{file}: {file.stat().st_size} bytes")


def _without_locks(member: tarfile.TarInfo) -> tarfile.TarInfo | None:
    """Leave out lock files, which name a process of this machine."""
    return None if member.name.endswith(("/lock", "/lock.mdb")) else member


if __name__ == "__main__":
    DATA.mkdir(exist_ok=True)
    make(sys.argv[1], DATA / f"{sys.argv[1]}.tar.xz")

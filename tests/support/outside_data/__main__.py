"""Clones the data of other projects into .cache/outside-data. It needs only git, and runs none of their code."""

import shutil
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.support.outside_data.sources import CLONES, SOURCES


def clone(source, folder):
    def git(*words):
        subprocess.run(["git", "-C", folder, *words], check=True)

    folder.mkdir()
    git("init", "--quiet")
    git("remote", "add", "origin", f"https://github.com/{source.repository}")
    git("sparse-checkout", "set", "--no-cone", *(f"/{path}" for path in source.paths))
    git("fetch", "--quiet", "--depth=1", "--filter=blob:none", "origin", source.commit)
    git("checkout", "--quiet", "--detach", source.commit)


def replace_clone(source):
    """A clone gets its name only when it is whole, because the tests trust one that exists."""
    with TemporaryDirectory(dir=CLONES) as scratch:
        folder = Path(scratch) / "clone"
        clone(source, folder)

        shutil.rmtree(source.clone, ignore_errors=True)
        folder.rename(source.clone)


def main():
    CLONES.mkdir(parents=True, exist_ok=True)
    failed = []
    for source in SOURCES.values():
        print(f"{source.repository} at {source.commit[:8]}", flush=True)
        try:
            replace_clone(source)
        except subprocess.CalledProcessError:
            failed.append(source.repository)  # git has printed the reason

    if failed:
        sys.exit(f"could not clone {', '.join(failed)}")


if __name__ == "__main__":
    main()

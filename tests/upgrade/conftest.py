import shutil

import pytest

from tests.upgrade.archives import DATA, unpack


@pytest.fixture
def unpacked(tmp_path):
    """A function that unpacks an archive below `data`, and returns its folder."""
    folder = tmp_path / "old"

    def unpack_here(name):
        unpack(DATA / f"{name}.tar.xz", folder)
        return folder

    yield unpack_here
    shutil.rmtree(folder, ignore_errors=True)

"""The data set of the examples is consistent and repeatable, and the scripts stay short."""

from collections import Counter

import pytest

from tests.support.examples.scripts import FOLDER, import_script

photos = import_script("photos")
DATA = photos.DataSet(500)


def test_photos_refer_to_users_and_cameras_that_exist():
    assert {photo.user_id for photo in DATA.photos()} <= {user.user_id for user in DATA.users()}
    assert {photo.camera_id for photo in DATA.photos()} <= {camera.camera_id for camera in DATA.cameras()}
    assert {tag.photo_id for tag in DATA.tags()} == set(range(500))


def test_the_log_is_repeatable_and_has_popular_paths():
    block = DATA.log_block(3)
    assert block == photos.DataSet(500).log_block(3) != DATA.log_block(4)
    paths = Counter(line.split()[6] for line in block.splitlines())
    assert paths.total() == photos.LOG_BLOCK_LINES and paths.most_common(1)[0][0] == "/im/0.jpg"


@pytest.mark.parametrize("script", sorted(FOLDER.glob("*.py")), ids=lambda path: path.name)
def test_a_script_has_at_most_300_lines(script):
    assert len(script.read_text(encoding="utf-8").splitlines()) <= 300

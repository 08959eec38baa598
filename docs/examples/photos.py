"""The data set of all examples: photos, their users and cameras, tags, and the access log of the service.

The data is generated, has any size, and is the same in every run. Each record depends only on its number, so processes
can generate parts of it independently.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from random import Random

import msgspec

START = datetime(2026, 1, 1, tzinfo=UTC)
FIRST_ACCOUNT = "marigold"
MANUFACTURERS = ("Canon", "Fujifilm", "Google", "Nikon", "Samsung", "Sony")
TAGS = ("cat", "dog", "beach", "food", "tree", "car", "mountain", "bicycle", "bridge", "snow", "concert", "boat")
PHOTOS_PER_USER = 20
CAMERAS = 30
LOG_BLOCK_LINES = 10_000


class Camera(msgspec.Struct):
    camera_id: int
    manufacturer: str
    print_name: str


class User(msgspec.Struct):
    user_id: int
    account_name: str
    email: str
    last_login: datetime


class Photo(msgspec.Struct):
    photo_id: int
    user_id: int
    camera_id: int
    path: str
    upload_date: datetime
    size: int


class Tag(msgspec.Struct):
    """What a model found in a photo, and when."""

    photo_id: int
    tag: str
    tagged_at: datetime


def popular(random: Random, count: int) -> int:
    """Draw a number below `count`. Low numbers are frequent, as in Zipf's law."""
    return int((count + 1) ** random.random()) - 1


@dataclass(frozen=True)
class DataSet:
    """A photo service with `photo_count` photos, uploaded one a second."""

    photo_count: int

    @property
    def user_count(self) -> int:
        return max(1, self.photo_count // PHOTOS_PER_USER)

    def cameras(self) -> Iterator[Camera]:
        for number in range(CAMERAS):
            manufacturer = MANUFACTURERS[number % len(MANUFACTURERS)]
            yield Camera(number, manufacturer, f"{manufacturer} Model {number}")

    def users(self) -> Iterator[User]:
        for number in range(self.user_count):
            name = f"user{number}" if number else FIRST_ACCOUNT
            yield User(number, name, f"{name}@example.com", START + timedelta(minutes=number))

    def photo(self, number: int) -> Photo:
        random = Random(number)
        user, camera = popular(random, self.user_count), popular(random, CAMERAS)
        uploaded = START + timedelta(seconds=number)
        return Photo(number, user, camera, f"/im/{number}.jpg", uploaded, random.randrange(200_000, 9_000_000))

    def photos(self) -> Iterator[Photo]:
        return map(self.photo, range(self.photo_count))

    def tags(self) -> Iterator[Tag]:
        """Yield one to three different tags for each photo, in the order of the uploads."""
        for number in range(self.photo_count):
            random = Random(f"tags {number}")
            for index in sorted({popular(random, len(TAGS)) for _ in range(3)}):
                yield Tag(number, TAGS[index], START + timedelta(seconds=number))

    def log_block(self, number: int) -> str:
        """Return `LOG_BLOCK_LINES` lines of the access log, in the common log format: the seventh field is the path."""
        random = Random(f"log {number}")
        time = f"{START + timedelta(minutes=number):%d/%b/%Y:%H:%M:%S +0000}"
        return "".join(
            f'10.0.0.{line % 250} - - [{time}] "GET /im/{popular(random, self.photo_count)}.jpg HTTP/1.1" 200 4096\n'
            for line in range(LOG_BLOCK_LINES)
        )

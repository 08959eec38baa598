"""The checksum of a stream equals that of the plain loop, which has the published check value."""

from random import Random

from kvstore.cli.file_formats.redis_checksum import Checksum, crc64


def test_the_check_value():
    assert crc64(b"123456789") == 0xE9C6D914C4B8D9CA


def test_parts_of_any_size():
    checksum = Checksum()
    whole = b""
    for size in (0, 1, 65_535, 1_024, 7, 150_000):
        part = Random(size).randbytes(size)
        checksum.update(part)
        whole += part
        assert checksum.value() == crc64(whole)

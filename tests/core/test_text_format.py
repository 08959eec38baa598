"""Durations and sizes as users write them."""

import pytest

from kvstore.core.text_format import bytes_from, seconds_from


@pytest.mark.parametrize(
    ("text", "seconds"),
    [("200ms", 0.2), ("2s", 2.0), ("2", 2.0), ("1.5m", 90.0), ("1h", 3600.0), ("30min", 1800.0), ("1h30m", 5400.0),
     ("1w", 604_800.0), (" 1 day 2 hours ", 93_600.0), ("1m30s", 90.0), (".5s", 0.5)],
)  # fmt: skip
def test_durations(text: str, seconds: float) -> None:
    assert seconds_from(text) == seconds


@pytest.mark.parametrize(
    ("text", "size"),
    [("4096", 4096), ("64KiB", 65536), ("1MB", 1_000_000), ("2 mib", 2 << 20), ("512k", 512 << 10), ("1.5MiB", 3 << 19),
     ("1G", 1 << 30), ("10B", 10)],
)  # fmt: skip
def test_sizes(text: str, size: int) -> None:
    assert bytes_from(text) == size


@pytest.mark.parametrize("wrong", ["", "soon", "-1s", "1h30", "ms", "1 moon", "1s ago"])
def test_invalid_durations(wrong: str) -> None:
    with pytest.raises(ValueError, match=f"'{wrong}' is not a duration"):
        seconds_from(wrong)


@pytest.mark.parametrize("wrong", ["", "1XB", "many", "-1k", "1.5", "0.5B", "5iB"])
def test_invalid_sizes(wrong: str) -> None:
    with pytest.raises(ValueError, match=f"'{wrong}' is not a size"):
        bytes_from(wrong)

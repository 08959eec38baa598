"""Terms are equal and ordered as their values are."""

import json
from datetime import UTC, datetime, time, timedelta, timezone
from decimal import Decimal
from itertools import product

import msgspec
import pytest

from kvstore.indexing.index_terms import MISSING, inverted, term_of

EAST, WEST = timezone(timedelta(hours=5, minutes=30)), timezone(timedelta(hours=-8))
NOON = datetime(2030, 1, 1, 12, tzinfo=UTC)
NUMBERS = [0, 0.0, 5e-324, 0.1, 0.1 + 0.2, 0.3, 1, 1.0, 9, 10, 2**53, 2.0**53, 2**53 + 1, 2**70, 2.0**70, 1e308, 9**999]
DECIMALS = ["0", "0E+9", "1.5", "1.50", "1.05", "15E-1", "1E+120", "1E+121", "1E-120", "1E-121", "1E+999999", "Inf"]
VALUES = [
    ("plain", [sign * each for each in NUMBERS for sign in (1, -1)]),
    ("plain", ["", "\0", "\0\0", "\1", "a", "a\0", "a\0b", "ab", "é", "\uffff", "😀"]),
    ("decimal", [Decimal(sign + each) for each in DECIMALS for sign in "+-"]),
    ("datetime", [NOON, NOON.astimezone(EAST), NOON + timedelta(0, 0, 1), datetime.min.replace(tzinfo=EAST)]),
    ("datetime", [datetime.min, datetime.max, NOON.replace(tzinfo=None)]),
    ("time", [time(0, tzinfo=EAST), time(12, tzinfo=UTC), time(4, tzinfo=WEST), time(12, 0, 0, 5, UTC)]),
    ("duration", [timedelta.min, timedelta.max, *(timedelta(seconds=each) for each in (-1.5, 0, 0.05, 9, 10, 1e6))]),
    ("bytes", [b"", b"\0", b"\0\xff", b"a", b"\xf8", b"\xff"]),
]


@pytest.mark.parametrize(("reading", "values"), VALUES)
def test_terms_compare_as_their_values_whatever_follows_them(reading, values):
    terms = [term_of(json.loads(msgspec.json.encode(value)), reading) for value in values]
    for (one, first), (other, second) in product(zip(values, terms, strict=True), repeat=2):
        assert (first == second) == (one == other), (one, other)
        if one < other:
            assert first + b"\xff" * 9 < second and inverted(second) + b"\xff" * 9 < inverted(first), (one, other)


def test_the_stored_terms_and_the_order_of_kinds_stay_as_they_are():
    stored = [
        (None, "plain", "02"),
        (False, "plain", "0300"),
        (True, "plain", "0301"),
        (-12.5, "plain", "04017ececdcaff"),
        (10**200, "plain", "0403fe80000000000000c83100"),
        ("NaN", "decimal", "05"),
        ("PT1S", "duration", "0603863100"),
        ("00:00:01", "time", "0780000000000f4240"),
        ("0001-01-01T00:00:01Z", "datetime", "0880000000000f4240"),
        ("AA==", "bytes", "0900ff0000"),
        ("a", "datetime", "0a610000"),
    ]
    terms = [term_of(value, reading) for value, reading, _ in stored]
    assert [term.hex() for term in terms] == [text for _, _, text in stored]
    assert [MISSING, *terms] == sorted([MISSING, *terms])

"""Flattening keeps all that is not nested deeply."""

from msgspec import Raw
from msgspec.msgpack import Ext, encode

from kvstore.core.nesting import DEPTH_MAX, flattened


def within(depth, value):
    return within(depth - 1, [value, 7]) if depth else value


def test_every_form_of_value_is_kept_or_skipped_as_a_whole():
    values = [None, True, False, 1.5, Raw(b"\xca\x91\x91\x91\x91")]
    values += [sign * 2**bits for sign in (1, -1) for bits in (0, 7, 15, 31, 63)]
    for size in (0, 1, 2, 3, 4, 8, 16, 32, 256, 65_536):
        values += ["x" * size, b"\x91" * size, Ext(1, b"\x91" * size), [0] * size, dict.fromkeys(range(size))]
    assert flattened(encode(values)) == encode(values)
    assert flattened(encode(within(DEPTH_MAX, values))) == encode(within(DEPTH_MAX - 1, [None, None]))

"""Claims (`core/claims.py`) as messages of admin.proto."""

from collections.abc import Iterable
from typing import cast

from kvstore.core.claims import PROTECTED, Claim, Claims, Layer
from kvstore.core.errors import InvalidRequest
from kvstore.core.limits import KEY_BYTES_MAX
from kvstore.v1 import admin_pb2 as pb


def encode_claims(claims: Iterable[Claim]) -> list[pb.Claim]:
    return [pb.Claim(prefix=each.prefix, layer=each.layer, is_checked=each.is_checked) for each in claims]


def decode_claims(messages: Iterable[pb.Claim]) -> Claims:
    """Raises InvalidRequest."""
    claims = tuple(Claim(each.prefix, cast(Layer, each.layer), each.is_checked) for each in messages)
    if any(each.layer not in PROTECTED or len(each.prefix) > KEY_BYTES_MAX for each in claims):
        raise InvalidRequest(f"a claim has a prefix of a key, and one of the layers {', '.join(PROTECTED)}")
    return claims

"""The arguments of `expire`, for keys and for documents."""

from datetime import datetime
from typing import Literal

from kvstore.client.arguments.times import Ttl, expires_ms_of, ttl_ms_of
from kvstore.core.errors import InvalidRequest
from kvstore.data_model import edits

ExpiryCondition = Literal["persistent", "expiring", "later", "earlier"]
_CONDITIONS = ("persistent", "expiring", "later", "earlier")


def expire_of(ttl: Ttl | None, at: datetime | float | str | None, only: ExpiryCondition | None) -> edits.Expire:
    """Return the edit for the arguments of `expire`. Raises InvalidRequest."""
    if (ttl is None) == (at is None):
        raise InvalidRequest("expire takes either a ttl or `at`; `persist` removes an expiry")
    if only is not None and only not in _CONDITIONS:
        raise InvalidRequest(f"only={only!r} does not exist; choose one of: {', '.join(_CONDITIONS)}")
    return edits.Expire(ttl_ms_of(ttl), expires_ms_of(at), *(only == each for each in _CONDITIONS))

"""The rule for a write that replaces a value that it has read: it never changes an expiry unless the call says how."""

from kvstore.client.arguments.times import Ttl
from kvstore.client.values.records import KeyspaceInfo
from kvstore.core.errors import InvalidRequest


def keeps_expiry(info: KeyspaceInfo, key: bytes, expires: bool, ttl: Ttl | None, keep_ttl: bool | None) -> bool:
    """Return whether the new value of an existing key takes over its expiry, or its lack of one.

    Raises InvalidRequest if the key `expires`, and the call has not chosen. No default is right then: a session must
    keep its expiry, and a sign-up must lose it when it is confirmed.
    """
    if ttl is not None or keep_ttl is not None or info.merges:  # a CRDT keeps its expiry by itself
        return bool(keep_ttl)
    if expires:
        replaced = "to begin the keyspace's default ttl again" if info.ttl_ms else "to remove it"
        kept = "keep_ttl=True to resolve(record, value)" if info.has_intents else "keep_ttl=True"
        raise InvalidRequest(
            f"{key!r} expires, and the call does not say whether the new value does; nothing was written: pass "
            f"{kept} to keep the expiry, ttl=… for a new one, or keep_ttl=False {replaced}",
            key=key,
        )
    return bool(info.ttl_ms)  # a plain put would give it the default ttl

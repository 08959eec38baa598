"""Validates keys, conditions and versions that are passed to the client, before anything is sent."""

from collections.abc import Iterable
from typing import Any, Final, NamedTuple

from kvstore.client.routes.routing import Route
from kvstore.client.values.records import Record, Written
from kvstore.clocks.versions import NOTHING_SEEN, CausalVersion, Version
from kvstore.core.errors import EmptyKey, InvalidRequest, KvError, PreconditionFailed, WrongMode
from kvstore.core.limits import KEY_BYTES_MAX
from kvstore.core.mode_names import transaction_advice
from kvstore.crdt.counter_resets import EXACT_DELETE
from kvstore.data_model.commands import Condition, check_key
from kvstore.partitioning.hashing import key_hash

Key = str | bytes
"""A key. Text is encoded as UTF-8."""
Token = Version | Record[Any] | Written | str
"""Anything that identifies a version: a Version, the Record or Written that contains it, or its text."""
_NONE_IS_A_CONDITION: Final = (
    ". An if_version of None or null means that the key must not exist: for no condition, leave if_version out"
)


def encode_key(key: Key) -> bytes:
    """Encode a key. Raises EmptyKey, or InvalidRequest if it is neither text nor bytes."""
    data = encode_key_part(key)
    if not data:
        raise EmptyKey(key=data)
    return data


def list_of_keys[K: Key](keys: Iterable[K]) -> list[K]:
    """Raises InvalidRequest for a single key, whose characters would each be taken as a key."""
    if isinstance(keys, str | bytes):
        raise InvalidRequest(f"keys must be a list of keys, got {type(keys).__name__}: write [key] for one")
    return list(keys)


def encode_key_part(key: Key) -> bytes:
    """Encode a key or a part of one. Raises InvalidRequest if it is neither text nor bytes."""
    if isinstance(key, str):
        try:
            return key.encode()
        except UnicodeEncodeError as error:
            raise InvalidRequest(f"the key {key!r} has no UTF-8 form: {error}") from None
    if isinstance(key, bytes | bytearray | memoryview):
        return bytes(key)
    raise InvalidRequest(f"a key must be str or bytes, got {type(key).__name__}")


def stored_key(prefix: bytes, key: Key) -> bytes:
    """Return the key as it is stored, with the prefix of its space. Raises InvalidRequest, EmptyKey, KeyTooLarge."""
    data = prefix + (key if type(key) is bytes and key else encode_key(key))
    if len(data) > KEY_BYTES_MAX:
        check_key(data)
    return data


class WriteCondition(NamedTuple):
    """Fields of a write command besides key and value: condition with its timestamp, context, and time to live."""

    condition: int = 0
    timestamp: int = 0
    context: bytes = b""
    ttl_ms: int = 0


def write_condition_of(
    route: Route,
    key: bytes,
    if_absent: bool = False,
    if_version: Token | None = None,
    context: Token | None = None,
    ttl_ms: int = 0,
) -> WriteCondition:
    """Convert the options of a write to command fields. Raises InvalidRequest, WrongTimeline, WrongMode."""
    if route.is_causal:
        if if_absent or if_version is not None:
            if route.info.has_intents:
                raise WrongMode("the batches of a leaderless keyspace have no conditions: use a transaction")
            raise WrongMode(
                f"keyspace {route.info.name!r} is {route.info.mode}: replicas accept writes independently, "
                f"so {'if_absent' if if_absent else 'if_version'} is not possible; "
                + transaction_advice(route.info.mode)
            )

        # Even an empty context is sent. Without one, a delete removes all siblings, and a session adds its own.
        seen = b"" if context is None else context_of(route, key, context) or NOTHING_SEEN
        exactness = EXACT_DELETE if seen and route.info.merges else 0  # a put ignores it
        return WriteCondition(timestamp=exactness, context=seen, ttl_ms=ttl_ms)
    if context is not None:
        context_of(route, key, context)  # raises WrongMode
    return WriteCondition(*_condition_of(route, key, if_absent, if_version), ttl_ms=ttl_ms)


def check_replace(*others: object) -> None:
    """Raise InvalidRequest if a put with `replace` also has a condition or a context."""
    if any(other is not None and other is not False for other in others):
        raise InvalidRequest(
            "replace overwrites whatever the key has, so it excludes a condition and a context; nothing was written: "
            "leave one of them out"
        )


def explain_none_version(error: KvError) -> None:
    """Add to the refusal of a write with `if_version=None` what that means, in case the caller wanted no condition."""
    is_refusal = type(error) in (PreconditionFailed, InvalidRequest, WrongMode)  # not ValueTooLarge and the like
    if is_refusal and _NONE_IS_A_CONDITION not in str(error):  # the writes of a batch may share an error
        error.args = (str(error).removesuffix(".") + _NONE_IS_A_CONDITION,)


def replacing(record: Record[Any]) -> dict[str, Any]:
    """Return the option with which a write replaces only what a read has found."""
    return {"context" if isinstance(record.version, CausalVersion) else "if_version": record}


def _condition_of(route: Route, key: bytes, if_absent: bool, if_version: Token | None) -> tuple[int, int]:
    if if_version is None:
        return (Condition.ABSENT if if_absent else Condition.NONE), 0
    if if_absent:
        raise InvalidRequest("if_absent and if_version cannot be combined")
    if isinstance(if_version, Record) and not if_version.exists:
        return Condition.ABSENT, 0
    version = version_of(if_version)
    if isinstance(version, CausalVersion):
        raise InvalidRequest(f"{version} is a version of a keyspace without a leader, {route.info.name!r} has one")
    version.check(route.timeline)
    version.check_group(route.version_id_of(key), key)
    return Condition.TIMESTAMP, version.stamp


def context_of(route: Route, key: bytes, token: Token) -> bytes:
    """Return the context in a version; empty if it covers no writes. Raises the errors of `write_condition_of`."""
    if not route.is_causal:
        raise WrongMode(f"keyspace {route.info.name!r} is in mode {route.info.mode}: use if_version, not context")
    version = token if isinstance(token, CausalVersion) else version_of(token, "context")
    if not isinstance(version, CausalVersion):
        raise InvalidRequest(
            f"{version} is a version of a keyspace with a leader, without a context; {route.info.name!r} is "
            f"{route.info.mode}: read the key there"
        )

    # One comparison accepts the usual version. Only after a mismatch do the checks look for the cause.
    hashed = key_hash(key)
    partition_id = route.partition_id_of(key) if route.info.hash_tags else route.partition_ids[hashed >> route.shift]
    if version.key_hash != hashed or version.group != partition_id or version.timeline != route.timeline:
        version.check(route.timeline)
        version.check_key(hashed, key)
        partition_id = route.latest.partition_id_of(key)
        # a version from before a split stays valid
        if version.group not in route.latest.former_partition_ids(partition_id):
            version.check_group(partition_id, key)
    return b"" if version.context == NOTHING_SEEN else version.context


def is_newer_than(route: Route, context: Token) -> bool:
    """Return whether a context may be from a split that is newer than the route. Raises InvalidRequest."""
    if not route.is_causal:
        return False
    version = context if isinstance(context, CausalVersion) else version_of(context, "context")
    # `group` is the id of the version's partition, and a split creates partitions with higher ids.
    return version.group > route.partition_ids[-1] and version.group > route.latest.partition_ids[-1]


def version_of(token: Token, what: str = "if_version") -> Version:
    """Return the version that the argument identifies. Raises InvalidRequest."""
    if isinstance(token, Record | Written):
        if token.version is None:
            raise InvalidRequest(f"{token.key!r} did not exist, so it has no version: use if_absent=True")
        return token.version
    if isinstance(token, str):
        return Version.parse(token)
    if not isinstance(token, Version):
        raise InvalidRequest(f"{what} must be a Version, a Record or a token, got {type(token).__name__}")
    return token

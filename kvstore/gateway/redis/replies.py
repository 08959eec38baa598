"""Replies: the Python values that commands return, their bytes in RESP2 and RESP3, and errors.

    None: null    int: integer    bytes: bulk string    str: status, such as OK    float: double
    list: array   dict: map       set: set              RedisError: error, which may also be raised
    bytearray: a reply that is already encoded

The first word of an error selects the exception of a client. It also says whether a write may have happened: only after
UNKNOWN. No client library repeats a command after that word, whereas cluster clients repeat it after TRYAGAIN.
"""

from collections.abc import Iterable
from typing import Any, Final

from kvstore.core import errors
from kvstore.core.errors import KvError
from kvstore.data_model.typed_values import HOLDS_LOCK

Reply = Any
OK: Final = "OK"
ERROR_WORDS: Final = (
    "ERR", "WRONGTYPE", "TRYAGAIN", "UNKNOWN", "LOADING", "OOM", "NOAUTH", "WRONGPASS", "NOPERM", "EXECABORT",
    "NOSCRIPT",
)  # fmt: skip
SYNTAX: Final = "ERR syntax error"
NOT_AN_INTEGER: Final = "ERR value is not an integer or out of range"
WRONG_TYPE: Final = "WRONGTYPE Operation against a key holding the wrong kind of value"
NO_AUTH: Final = "NOAUTH Authentication required."
_UNWRITTEN: Final = "nothing was written"


class RedisError(Exception):
    """An error reply. Its text begins with a word in capitals, such as ERR."""

    def as_reply(self) -> "RedisError":
        """Return a copy of a caught error. The frames of the original would keep the command's values in memory."""
        return RedisError(*self.args)


class Push(list[Reply]):
    """A message that answers no command. It is an array in RESP2."""


class Replies(list[Reply]):
    """Several replies to one command."""


class NullArray:
    """The null of commands that otherwise return an array. It differs from None only in RESP2."""


def encode(reply: Reply, protocol: int) -> bytes:
    """Return the bytes of a reply in RESP2 or RESP3."""
    if reply is OK:
        return b"+OK\r\n"
    match reply:
        case bytes():
            return b"$%d\r\n%b\r\n" % (len(reply), reply)
        case str():
            return b"+%b\r\n" % _line(reply)
        case int():
            return b":%d\r\n" % reply
        case None:
            return b"_\r\n" if protocol == 3 else b"$-1\r\n"
        case RedisError():
            return b"-%b\r\n" % _line(str(reply))
        case bytearray():
            return bytes(reply)
        case NullArray():
            return b"_\r\n" if protocol == 3 else b"*-1\r\n"
        case float():
            return b",%a\r\n" % reply if protocol == 3 else encode(b"%.17g" % reply, protocol)
        case Replies():
            return _joined(reply, protocol)
        case dict():
            header = b"%%%d\r\n" % len(reply) if protocol == 3 else b"*%d\r\n" % (2 * len(reply))
            return header + _joined((each for pair in reply.items() for each in pair), protocol)

    # RESP2 has only arrays.
    mark = b"*"
    if protocol == 3 and isinstance(reply, Push):
        mark = b">"
    elif protocol == 3 and isinstance(reply, set | frozenset):
        mark = b"~"
    return b"%b%d\r\n%b" % (mark, len(reply), _joined(reply, protocol))


def _joined(replies: Iterable[Reply], protocol: int) -> bytes:
    return b"".join([encode(each, protocol) for each in replies])


def _line(text: str) -> bytes:
    """Encode text that may contain words of the client, so that it cannot begin another reply."""
    return text.encode(errors="backslashreplace").replace(b"\r", b" ").replace(b"\n", b" ")


def shown(word: bytes) -> str:
    """Return a word of the client for an error message."""
    return word[:128].decode(errors="replace")


def wrong_type_reply(error: errors.WrongType) -> RedisError:
    """Return the text of Redis, except for a lock: there it would not say what to do."""
    return RedisError(f"WRONGTYPE {error}" if HOLDS_LOCK in str(error) else WRONG_TYPE)


def error_reply(error: KvError, command: str, writes: bool) -> RedisError:
    """Convert an error of the store. `writes`: the command can change data."""
    match error:
        case KvError(definite=False) if writes:
            return RedisError(f"UNKNOWN the write may have happened, or may still happen: {error}")
        case errors.Unauthenticated():
            return RedisError(NO_AUTH)
        case errors.PermissionDenied():
            return RedisError(f"NOPERM {error}")
        case errors.WrongType():
            return wrong_type_reply(error)
        case errors.WrongMode() | errors.NotYetAvailable():
            return RedisError(f"ERR '{command}' is refused: {error}")
        case errors.ConflictError():
            return RedisError("ERR the key has concurrent values: SET replaces them, `kvstore get` shows them")
        case errors.StorageFull():
            return RedisError(f"OOM {error}")
        case errors.NotReady():
            return RedisError(f"LOADING {error}")
        case errors.Overloaded():
            return RedisError(f"TRYAGAIN in {error.retry_after_ms} ms: {error}")
        case KvError(retryable=True) | errors.ClientClosed():
            return RedisError(f"TRYAGAIN {error}{'' if _UNWRITTEN in str(error) else '; ' + _UNWRITTEN}")
    return RedisError(f"ERR {error}")

"""The audit log: one line for each call of administration that changes something, exports data, or is refused.

    user=root address=10.0.0.7:51234 action=drop_keyspace result=ok request={name: 'carts', id: 7}

The lines go to the log of the node that has received the call, whatever `log.level` is.
"""

import logging
import time
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Final

from google.protobuf.message import Message

from kvstore.access.tokens import TOKEN
from kvstore.core.errors import KvError, PermissionDenied, Unauthenticated
from kvstore.core.ids import METADATA_GROUP
from kvstore.server.access.admin_rules import WITH_KNOWN_RIGHTS

log = logging.getLogger("kvstore.audit")
log.setLevel(logging.INFO)

client_address: Final = ContextVar("client_address", default="")
"""The address of the client whose call the current task serves. Each listener sets it."""
UNAUDITED: Final = WITH_KNOWN_RIGHTS | {"backup_page", "backup_log", "backup_logs", "restore_page"}
"""Calls that only read, and the many pages of a backup or a restore. They are logged only if they are refused."""
REPEATED: Final = frozenset({"backup_mark", "backup_marks", "backup_access"})
"""A backup that follows the logs makes these calls every second."""
REPEAT_S: Final = 3_600.0
REMEMBERED_MAX: Final = 50_000
HIDDEN_FIELDS: Final = frozenset({"password", "restore", "request", "rows"})
CHARACTERS_MAX: Final = 120
ITEMS_MAX: Final = 32


class RecentCalls:
    """The calls of backups that were logged in the present hour, for each connection and partition."""

    def __init__(self) -> None:
        self._calls: set[tuple[str, str, str, int]] = set()
        self._since = 0.0

    def is_repeated(self, action: str, request: Message, user: str) -> bool:
        """Record a call. The mark of the metadata group begins a backup, and never counts as repeated."""
        partition_id = getattr(request, "group", METADATA_GROUP)
        if action not in REPEATED or (action == "backup_mark" and partition_id == METADATA_GROUP):
            return False
        if time.monotonic() - self._since > REPEAT_S or len(self._calls) > REMEMBERED_MAX:
            self._since = time.monotonic()
            self._calls.clear()
        call = (user, client_address.get(), action, partition_id)
        is_known = call in self._calls
        self._calls.add(call)
        return is_known


_recent: Final = RecentCalls()


@contextmanager
def audited(action: str, request: Message, user: str) -> Iterator[None]:
    """Log the result of the call in the block. An attempt that did nothing and will be repeated is left out."""
    # An empty result means that no line is logged. A refusal for lack of rights always has one.
    is_change = action not in UNAUDITED and (action != "plan" or bool(request.ListFields()))
    result = "unknown" if is_change else ""

    try:
        yield
        result = "ok" if is_change and not _recent.is_repeated(action, request, user) else ""
    except (PermissionDenied, Unauthenticated) as error:
        result = error.code
        raise
    except KvError as error:
        will_be_repeated = error.definite and error.retryable
        result = error.code if is_change and not will_be_repeated else ""
        raise
    finally:
        if result:
            address = client_address.get() or "-"
            text = TOKEN.sub(r"kvt_\1_...", _format(request))
            log.info("user=%s address=%s action=%s result=%s request=%s", user or "-", address, action, result, text)


def _format(value: Any) -> str:
    """Return a message or a field as one line of limited length."""
    if isinstance(value, Message):
        fields = (f"{f.name}: {'...' if f.name in HIDDEN_FIELDS else _format(each)}" for f, each in value.ListFields())
        return f"{{{', '.join(fields)}}}"
    if isinstance(value, str | bytes):
        return ascii(value[:CHARACTERS_MAX]) + "..." * (len(value) > CHARACTERS_MAX)
    if isinstance(value, int | float):
        return str(value).lower()
    return f"[{', '.join(map(_format, value[:ITEMS_MAX]))}{', ...' * (len(value) > ITEMS_MAX)}]"

"""The one error of a call that writes many keys independently of each other."""

from collections.abc import Mapping
from typing import Any

from kvstore.core.errors import KvError, reason_of


def error_of_some(failed: Mapping[Any, KvError], total: int, has_written: bool, **more_facts: Any) -> KvError:
    """Return the error of a call in which these keys have failed, out of a total number."""
    errors = dict.fromkeys(failed.values())
    error = min(errors, key=lambda one: (one.definite, not one.facts.get("reason", True)))

    share = f" ({len(failed)} of {total} failed)" if total > 1 else ""
    message = f"{reason_of(error)}{share}; the other keys were written" if has_written else f"{error}{share}"

    facts: dict[str, Any] = {**error.facts, "failed": failed, **more_facts}
    extended = type(error)(message, **facts)
    vars(extended)["failed"] = facts["failed"]
    return extended

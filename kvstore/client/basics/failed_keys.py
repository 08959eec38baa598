"""The one error of a call that writes or deletes many keys independently of each other."""

from collections.abc import Mapping
from typing import Any, NoReturn

from kvstore.core.errors import KvError, OutcomeUnknown, reason_of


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


def raise_after_deleting(count: int, error: KvError) -> NoReturn:
    """Raise the error of a deletion in batches, after those without an error have deleted `count` keys.

    If any key was deleted it is OutcomeUnknown, because a definite error means that nothing happened.
    """
    count += sum(version is not None for version in error.facts.get("versions", {}).values())
    error.facts["deleted"] = count
    if not count:
        raise error
    reason = reason_of(next(iter(error.facts.get("failed", {}).values()), error))
    raise OutcomeUnknown(f"only a part of the keys was deleted, at least {count:,}: {reason}", deleted=count) from error

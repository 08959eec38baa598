"""`keyspace copy --replace`: once the two keyspaces are equal, the target takes the name of the source.

The switch deletes the source. So the copy also watches it, and ends without a switch if anyone still writes. Before the
last check it *fences* the source: all nodes refuse its writes. That check asks the feeds, because a watch can be late.
A fence expires if the command dies (`node/metadata/abandoned_drops.py`), and the switch is refused without one.
"""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final

from kvstore.cli.context import CommandRefused, Context
from kvstore.cli.copying.copier import Copier
from kvstore.cli.error_messages import describe_error, remedy_for
from kvstore.client.backup.copies import check_replaceable, find_write_after, replace_by_copy, set_fence
from kvstore.client.values.records import KeyspaceInfo
from kvstore.client.values.results import settings_of
from kvstore.core.errors import KvError
from kvstore.core.text_format import format_names
from kvstore.partitioning.keyspaces import PUBLIC_SETTINGS

TIMEOUT_S: Final = 60.0
UNFENCE_S: Final = 5.0


def changed_settings(source: KeyspaceInfo, target: KeyspaceInfo) -> str:
    """Return the settings in which the target differs, in words; empty if there are none."""
    before = settings_of(source)
    after = settings_of(target)
    names = [name for name in (*PUBLIC_SETTINGS, "partitions") if name != "name"]
    if source.mode != target.mode:  # the defaults of the quorums differ, too
        names = [name for name in names if not name.endswith("_quorum")]
    changed = [name for name in names if getattr(before, name) != getattr(after, name)]
    return ", ".join(f"{name} {getattr(after, name)!r} in place of {getattr(before, name)!r}" for name in changed)


class Replacement:
    """Its methods raise CommandRefused."""

    def __init__(self, context: Context, source: KeyspaceInfo) -> None:
        """Also raises KvError."""
        self._context = context
        self._source = source
        self._timeout_s = context.settings.timeout or TIMEOUT_S
        context.client._run(check_replaceable, source.name, self._timeout_s)  # noqa: SLF001
        self._settle()

    def _settle(self) -> None:
        if self._source.is_leaderless:  # a write may still be at one leader only, or in a hint
            self._context.client.settle(timeout=self._timeout_s)

    def confirm(self, target: KeyspaceInfo) -> None:
        changes = changed_settings(self._source, target)
        self._context.confirm(
            f"Make {target.name} equal to {self._source.name}, then delete {self._source.name} and give its name to "
            f"{target.name}{f', which has {changes}' if changes else ''}?"
        )

    def check_no_writer(self, copier: Copier) -> None:
        self._refuse_if_written(copier.last_changed_key)

    def _refuse_if_written(self, key: bytes | None) -> None:
        if key is not None:
            raise CommandRefused(
                f"nothing was replaced: a client has just written {self._context.key_text(key)} in {self._source.name}",
                "stop its writers, and run the copy again; `kvstore top` shows the busiest clients",
            )

    def switch(self, target: KeyspaceInfo, copier: Copier) -> list[str]:
        """Return warnings."""
        name = self._source.name
        client = self._context.client
        may_be_switched = False
        try:
            self._check_groups()
            with self._fence():
                self._check_last_writes(target, copier)
                may_be_switched = True
                return client._run(replace_by_copy, self._source, target, self._timeout_s)  # noqa: SLF001
        except KvError as error:
            is_unknown = may_be_switched and not error.definite
            outcome = f"was replaced only if {target.name} is gone" if is_unknown else "was not replaced"
            raise CommandRefused(
                f"the copy is complete, but {name} {outcome}: {describe_error(error)}",
                f"{remedy_for(error)}; then run it again",
                error.exit_code,
            ) from error

    @contextmanager
    def _fence(self) -> Iterator[None]:
        """Let the source refuse writes. If the block fails, it takes them again."""
        client = self._context.client
        try:
            client._run(set_fence, self._source, True, self._timeout_s)  # noqa: SLF001
            yield
        except BaseException:
            with suppress(KvError):  # the fence also expires
                client._run(set_fence, self._source, False, UNFENCE_S)  # noqa: SLF001
            raise

    def _check_last_writes(self, target: KeyspaceInfo, copier: Copier) -> None:
        """Find the writes that were accepted before the fence, and have not reached the watch of the copy."""
        self._settle()
        client = self._context.client
        key = client._run(find_write_after, self._source.name, target.name, copier.cursor, self._timeout_s)  # noqa: SLF001
        self._refuse_if_written(key)

    def _check_groups(self) -> None:
        """Refuse to delete the events that a consumer group may have yet to handle. Also raises KvError."""
        name = self._source.name
        groups = [each for each in self._context.client.cluster.consumer_groups() if each.keyspace == name]
        if unknown := next((each for each in groups if each.error), None):
            raise CommandRefused(
                f"nothing was replaced: the lag of the consumer group {unknown.name} is unknown: {unknown.error}",
                "run the copy again when `kvstore consumers` shows it",
            )
        if behind := [each.name for each in groups if each.lag_s or each.has_gap]:
            raise CommandRefused(
                f"nothing was replaced: the consumer groups {format_names(behind)} have unhandled events of {name}",
                "let them catch up (`kvstore consumers`), or delete a group that is no longer used "
                "(`kvstore consumers --delete KEYSPACE/GROUP`); then run the copy again",
            )

"""Keeps the reads of a multileader source at least as new as its watch.

The watch and a read may use different leaders. If the read lacked the change of an event, no later event would correct
the copy. So reads use a session with the positions of the watch.
"""

from collections import defaultdict

from kvstore.client.values.results import Event
from kvstore.clocks.encoding import decode_context
from kvstore.clocks.session_token import SessionState
from kvstore.core.ids import PartitionId
from kvstore.data_model.change_feed import COMMANDS_OF_NEXT, Cursor, session_position


class ReadPosition:
    def __init__(self, start: Cursor) -> None:
        self._session = SessionState(start.timeline)
        self._uncovered: defaultdict[PartitionId, list[bytes]] = defaultdict(list)
        for (partition_id, _), position in start.positions.items():
            self._session.record_position(partition_id, session_position(position, "multileader"))

    @property
    def token(self) -> str:
        return str(self._session)

    def advance(self, event: Event[bytes]) -> list[bytes]:
        """Return the keys that can be read now. A position covers the changes of a log entry only after its last."""
        assert event.version is not None and event.place is not None, "it is the event of a key"
        partition_id = PartitionId(event.version.group)
        position = event.place().positions[partition_id, ""]
        self._uncovered[partition_id].append(event.key)
        if -COMMANDS_OF_NEXT in decode_context(position):
            return []
        self._session.record_position(partition_id, session_position(position, "multileader"))
        return self._uncovered.pop(partition_id)

    def pop_uncovered(self) -> list[bytes]:
        """Return the keys of entries whose last change has not come, as after a split."""
        keys = [key for each in self._uncovered.values() for key in each]
        self._uncovered.clear()
        return keys

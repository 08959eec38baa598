"""The configurations in a replica's log. The last one is in force, whether it is committed or not (thesis §4.1).

    payload := CONFIGURATION_PREFIX msgpack [[voters, learners, outgoing, learners_next], version]

A truncation takes a configuration back. The one at the start of the log is stored with the state, and sent with
snapshots. Until a group's first change no record has one: the caller names the first members.
"""

from collections.abc import Iterable
from typing import NamedTuple

import msgspec

from kvstore.core.errors import VersionSkew
from kvstore.core.ids import Index
from kvstore.data_model.log_entries import CONFIGURATION_PREFIX, Entry
from kvstore.replication.raft.configuration import Configuration

_DECODER = msgspec.msgpack.Decoder(tuple[Configuration, int])


class LoggedConfiguration(NamedTuple):
    """A configuration, and the entry from which on it is in force."""

    since: Index
    configuration: Configuration
    version: int = 0
    """Chosen by the caller that requested it. It never falls, so an outdated request changes nothing."""
    payload: bytes = b""
    """Empty for the first members."""


def encode_configuration(configuration: Configuration, version: int) -> bytes:
    return CONFIGURATION_PREFIX + msgspec.msgpack.encode((configuration, version))


def decode_configuration(since: Index, payload: bytes) -> LoggedConfiguration:
    """Raises VersionSkew."""
    try:
        return LoggedConfiguration(since, *_DECODER.decode(payload[len(CONFIGURATION_PREFIX) :]), payload)
    except (msgspec.DecodeError, msgspec.ValidationError) as error:
        raise VersionSkew.of_entry(error) from error


class ConfigurationLog:
    """The configuration at the start of a log, and those in its entries."""

    __slots__ = ("_logged",)

    def __init__(self, first_members: Configuration) -> None:
        self._logged = [LoggedConfiguration(Index(0), first_members)]

    @property
    def latest(self) -> LoggedConfiguration:
        return self._logged[-1]

    def at(self, index: Index) -> LoggedConfiguration:
        """Return the configuration in force after an entry, which must not be before the start of the log."""
        return next(logged for logged in reversed(self._logged) if logged.since <= index)

    def from_index(self, index: Index) -> list[Configuration]:
        """Return the configuration in force after an entry, and all later ones."""
        first = self.at(index).since
        return [logged.configuration for logged in self._logged if logged.since >= first]

    def extend(self, entries: Iterable[Entry]) -> bool:
        """Add the configurations among appended entries. Return whether there were any."""
        has_changed = False
        for entry in entries:
            if entry.payload.startswith(CONFIGURATION_PREFIX):
                self._logged.append(decode_configuration(entry.index, entry.payload))
                has_changed = True
        return has_changed

    def truncate(self, first_removed: Index) -> bool:
        """Take back the configurations of removed entries. Return whether there were any."""
        count = len(self._logged)
        self._logged = [logged for logged in self._logged if logged.since < first_removed]
        return len(self._logged) < count

    def start_at(self, start: Index, payload: bytes) -> None:
        """Handle that the log starts after an entry, with the configuration in `payload` (empty: the first members)."""
        first = decode_configuration(start, payload) if payload else self._logged[0]
        self._logged = [first, *(logged for logged in self._logged if logged.since > start)]

"""For the tests of what a snapshot itself carries of the change feeds."""

from kvstore.node.feeds.archive_copy import ArchiveCopies


def turn_off_archive_copies(monkeypatch):
    """Let a new replica fetch no older writes than its snapshot has brought."""
    monkeypatch.setattr(ArchiveCopies, "_has_room", lambda *_: False)

"""Restores backups into simulated clusters."""

from kvstore.client.backup.catalog import Catalog
from kvstore.client.backup.targets import open_target

MODES = ("leader", "multileader", "leaderless")


def restored(db, target, **options):
    db.restore(target, keyspaces=["default"], rename="restored", replace=True, **options)
    return dict(db.keyspace("restored").scan())


def kinds(target, info):
    (keyspace,) = Catalog(open_target(target)).get(info.name).keyspaces
    return {copy.kind for copy in keyspace.partitions}

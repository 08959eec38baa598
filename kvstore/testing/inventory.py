"""Lists what a shared cluster contains before a test, so that the test's additions can be removed after it."""

from typing import NamedTuple

from kvstore.client.arguments.config import KEYSPACE_DEFAULT
from kvstore.client.sync.client import Client


class Inventory(NamedTuple):
    keyspaces: set[str]
    default_keys: set[bytes]
    """The keys of the default keyspace, which Redis and HTTP clients use."""
    tokens: set[str]
    users: set[str]
    roles: set[str]
    has_backup_schedule: bool


def take_inventory(db: Client) -> Inventory:
    keyspaces = {each.name for each in db.list_keyspaces(latest=True)}
    keys = db.keyspace(KEYSPACE_DEFAULT).scan(keys_only=True) if KEYSPACE_DEFAULT in keyspaces else ()
    access = db.access.describe()
    return Inventory(
        keyspaces=keyspaces,
        default_keys=set(keys),
        tokens={each.id for each in access.tokens},
        users={each.name for each in access.users},
        roles=set(access.roles),
        has_backup_schedule=db.backup_schedule() is not None,
    )


def remove_additions(db: Client, before: Inventory) -> None:
    after = take_inventory(db)
    if after.has_backup_schedule and not before.has_backup_schedule:
        db.remove_backup_schedule()

    if keys := after.default_keys - before.default_keys:
        with db.keyspace(KEYSPACE_DEFAULT).batch() as batch:
            for key in keys:
                batch.delete(key)
    for keyspace in after.keyspaces - before.keyspaces:
        db.drop_keyspace(keyspace, if_exists=True, force=True)

    for token in after.tokens - before.tokens:
        db.access.delete_token(token)
    for user in after.users - before.users:
        db.access.delete_user(user)
    for role in after.roles - before.roles:
        db.access.delete_role(role)

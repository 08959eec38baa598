"""Lists what a shared cluster contains before a test, so that the test's additions can be removed after it."""

from typing import Any, NamedTuple

from kvstore.client.aio.claims import remove_claims
from kvstore.client.aio.view import view_of
from kvstore.client.api.space import AsyncSpace
from kvstore.client.arguments.config import KEYSPACE_DEFAULT
from kvstore.client.sync.client import Client
from kvstore.client.sync.space import Space
from kvstore.core.claims import Claim


class Inventory(NamedTuple):
    keyspaces: set[str]
    default_keys: set[bytes]
    """The keys of the default keyspace, which Redis and HTTP clients use."""
    default_claims: list[Claim]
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
        default_claims=db.keyspace(KEYSPACE_DEFAULT).claims() if KEYSPACE_DEFAULT in keyspaces else [],
        tokens={each.id for each in access.tokens},
        users={each.name for each in access.users},
        roles=set(access.roles),
        has_backup_schedule=db.backup_schedule() is not None,
    )


def remove_additions(db: Client, before: Inventory) -> None:
    after = take_inventory(db)
    if after.has_backup_schedule and not before.has_backup_schedule:
        db.remove_backup_schedule()

    if KEYSPACE_DEFAULT in after.keyspaces:
        _clean_default_keyspace(db.keyspace(KEYSPACE_DEFAULT), before, after)
    for keyspace in after.keyspaces - before.keyspaces:
        db.drop_keyspace(keyspace, if_exists=True, force=True)

    for token in after.tokens - before.tokens:
        db.access.delete_token(token)
    for user in after.users - before.users:
        db.access.delete_user(user)
    for role in after.roles - before.roles:
        db.access.delete_role(role)


def _clean_default_keyspace(space: Space[Any], before: Inventory, after: Inventory) -> None:
    """A test may also have added keys to a collection or queue that stays, so the deletes pass its claim."""
    view = view_of(space).of_layer()
    thread = space._thread
    with Space(AsyncSpace(view), thread).batch() as batch:
        for key in after.default_keys - before.default_keys:
            batch.delete(key)

    earlier = {(each.prefix, each.layer) for each in before.default_claims}
    thread.run(remove_claims(view, [each for each in after.default_claims if (each.prefix, each.layer) not in earlier]))

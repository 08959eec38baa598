"""The names of hidden keyspaces: staged ones, and those of intents (`transactions/intents.py`), such as `carts~txn`.

A restore fills a *staged* keyspace, such as `orders~1f0c93ab`, which applications do not see. One metadata command then
drops `orders` and gives the staged keyspace that name (`node/metadata/commands/restores.py`).
"""

from typing import Final

from kvstore.core.errors import InvalidRequest

SEPARATOR: Final = "~"
"""No other keyspace has it in its name."""
INTENTS_SUFFIX: Final = "~txn"


def staged_name(name: str, random_bits: int) -> str:
    """
    >>> staged_name("orders", 0xBEEF)
    'orders~0000beef'
    """
    return f"{name}{SEPARATOR}{random_bits:08x}"


def is_hidden(name: str) -> bool:
    return SEPARATOR in name


def is_staged(name: str) -> bool:
    return is_hidden(name) and not is_intents(name)


def final_name(name: str) -> str:
    """
    >>> final_name("orders~0000beef"), final_name("orders")
    ('orders', 'orders')
    """
    return name.partition(SEPARATOR)[0]


def intents_name(owner: str) -> str:
    return owner + INTENTS_SUFFIX


def is_intents(name: str) -> bool:
    return name.endswith(INTENTS_SUFFIX)


def owner_name(name: str) -> str:
    """
    >>> owner_name("carts~txn"), owner_name("carts")
    ('carts', 'carts')
    """
    return name.removesuffix(INTENTS_SUFFIX)


def check_not_intents(name: str) -> None:
    """Raise InvalidRequest for a keyspace that changes only with its owner."""
    if is_intents(name):
        raise InvalidRequest(f"{name!r} is reserved for the transactions of {owner_name(name)!r}: name that keyspace")

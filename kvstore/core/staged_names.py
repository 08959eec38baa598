"""The names of staged keyspaces.

A restore fills a *staged* keyspace, such as `orders~1f0c93ab`, which applications do not see. One metadata command then
drops `orders` and gives the staged keyspace that *final* name (`node/metadata/commands/restores.py`).
"""

from typing import Final

SEPARATOR: Final = "~"
"""No other keyspace has it in its name."""


def staged_name(name: str, random_bits: int) -> str:
    """
    >>> staged_name("orders", 0xBEEF)
    'orders~0000beef'
    """
    return f"{name}{SEPARATOR}{random_bits:08x}"


def is_staged(name: str) -> bool:
    return SEPARATOR in name


def final_name(name: str) -> str:
    """
    >>> final_name("orders~0000beef"), final_name("orders")
    ('orders', 'orders')
    """
    return name.partition(SEPARATOR)[0]

"""What nearly every component of a client needs. Each gets the other components that it uses by name."""

from asyncio import AbstractEventLoop
from collections.abc import Callable
from random import Random
from typing import NamedTuple

from kvstore.client.basics.tasks import TaskScope
from kvstore.client.routes.routing import ClusterMap
from kvstore.core.ids import ClientId


class Essentials(NamedTuple):
    """These stay the same while the components exist. A forked child creates both anew."""

    client: ClientId
    cluster_map: ClusterMap
    loop: AbstractEventLoop
    tasks: TaskScope
    clock: Callable[[], float]
    rng: Random
    is_closed: Callable[[], bool]

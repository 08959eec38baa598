"""Run configurations of keyspaces with a merge function, in mode leaderless or multileader."""

from dataclasses import replace
from random import Random

from msgspec import structs

from chaos.simulation.config.leaderless_config import draw_crdt_config
from chaos.simulation.config.multileader_config import draw_multileader_config
from chaos.simulation.config.run_config import RunConfig
from chaos.workloads.merge_function import FUNCTION

PAUSE_MS_MIN = 50
"""Lower bound for the pause between calls, in milliseconds. Lists only grow: with more elements a run would take
long.
"""


def draw_merge_function_config(seed: int) -> RunConfig:
    """Draw the configuration of a seed. There are no sessions, because they store numbers and values are lists."""
    draw = Random(f"{seed}/function day").choice((draw_crdt_config, draw_crdt_config, draw_multileader_config))
    config = draw(seed)
    load = replace(config.load, mix=(), pause_ms=max(config.load.pause_ms, PAUSE_MS_MIN))
    return replace(config, keyspace=structs.replace(config.keyspace, conflicts=f"merge:{FUNCTION}"), load=load)

"""All rules by name, in the order of the table."""

from chaos.mutations import (
    backup,
    client_guarantees,
    copies,
    crdt,
    disaster_recovery,
    documents,
    dots_and_hints,
    drops,
    edits,
    elections,
    environment,
    feed_retention,
    hand_over,
    health,
    joining,
    key_replicas,
    keyspace_settings,
    known_bugs,
    leader_queues,
    leaderless,
    leaderless_moves,
    log_replication,
    merge_functions,
    moved_feeds,
    multileader,
    multileader_changes,
    parameters,
    partition_reads,
    plans,
    raft_members,
    recovery,
    redis_port,
    regressions,
    rights,
    rolling_snapshots,
    shared_groups,
    shared_searches,
    state_machine,
    tls,
    tombstone_gc,
    transaction_states,
    transactions,
    users,
    wall_clocks,
    write_attempts,
)
from chaos.mutations.patching import Rule

RULES: dict[str, Rule] = {
    rule.name: rule
    for rules in (
        elections,
        log_replication,
        recovery,
        raft_members,
        rolling_snapshots,
        state_machine,
        environment,
        wall_clocks,
        leaderless,
        multileader,
        multileader_changes,
        write_attempts,
        dots_and_hints,
        tombstone_gc,
        leaderless_moves,
        moved_feeds,
        shared_searches,
        crdt,
        merge_functions,
        client_guarantees,
        transactions,
        transaction_states,
        drops,
        key_replicas,
        leader_queues,
        shared_groups,
        hand_over,
        feed_retention,
        joining,
        copies,
        plans,
        keyspace_settings,
        edits,
        documents,
        parameters,
        disaster_recovery,
        health,
        backup,
        partition_reads,
        tls,
        rights,
        users,
        redis_port,
        known_bugs,
        regressions,
    )
    for rule in rules.RULES
}


def rule_for_nodes(name: str) -> Rule:
    """Return a rule that real nodes can run without. Raise ValueError, which lists the possible names, for any
    other.
    """
    known = [each.name for each in RULES.values() if each.runs_in_nodes]
    if name not in known:
        why = "nodes cannot break the rule" if name in RULES else "there is no rule"
        raise ValueError(f"{why} {name}; there are: {', '.join(known)}")
    return RULES[name]

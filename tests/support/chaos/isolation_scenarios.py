"""The scenarios of `chaos scenarios` and further ones, each with the weakest isolation level that forbids it."""

import msgspec

from chaos.models.scenarios import AnomalyCondition, NamedRead, ScanSum, ScanValue, Scenario, ScenarioStep
from chaos.simulation import known_anomalies

NEXT_STRONGER = {
    "read-uncommitted": ["read-committed"],
    "read-committed": ["snapshot-isolation"],
    "snapshot-isolation": ["repeatable-read", "strong-session-snapshot-isolation"],
    "repeatable-read": ["serializable"],
    "serializable": ["strong-session-serializable"],
    "strong-session-snapshot-isolation": ["strong-snapshot-isolation", "strong-session-serializable"],
    "strong-session-serializable": ["strict-serializable"],
    "strong-snapshot-isolation": ["strict-serializable"],
    "strict-serializable": [],
}
"""The order of the levels for reads of single keys, stated apart from the checker that is compared with it."""


def levels_from(weakest):
    return {weakest}.union(*map(levels_from, NEXT_STRONGER[weakest]))


def expectations(weakest):
    return {level: "prevented" if level in levels_from(weakest) else "allowed" for level in NEXT_STRONGER}


def step(transaction, text):
    match text.split():
        case ["read", key, "as", name]:
            return ScenarioStep(transaction, "read", key, name=name)
        case ["scan", prefix, "as", name]:
            return ScenarioStep(transaction, "scan", prefix=prefix, name=name)
        case ["write", key, value]:
            return ScenarioStep(transaction, "write", key, int(value))
        case ["write", key, read, "plus", amount]:
            return ScenarioStep(transaction, "write_from", key, read=read, add=int(amount))
        case ["delete", key]:
            return ScenarioStep(transaction, "delete", key)
        case ["add", amount, "under", prefix]:
            return ScenarioStep(transaction, "add_matching", prefix=prefix, add=int(amount))
        case ["delete", "each", value, "under", prefix]:
            return ScenarioStep(transaction, "delete_matching", prefix=prefix, value=int(value))
        case ["begin" | "commit" | "abort" | "commit_and_crash_coordinator" as verb]:
            return ScenarioStep(transaction, verb)
    raise ValueError(f"no such step: {text}")


def scenario(name, weakest, initial, turns, **anomaly_when):
    """Each line of `turns` has a transaction and its next steps."""
    schedule = []
    for turn in turns.strip().splitlines():
        transaction, steps = turn.strip().split(":")
        schedule += [step(transaction, text) for text in steps.split(",")]

    return Scenario(name, name, initial, schedule, AnomalyCondition(**anomaly_when), expectations(weakest))


WEAKEST_OF_BUILT_IN = {
    "G0 dirty write": "read-uncommitted",
    "G1a aborted read": "read-committed",
    "G1b intermediate read": "read-committed",
    "G1c circular flow": "read-committed",
    "lost update": "snapshot-isolation",
    "non-repeatable read": "snapshot-isolation",
    "G-single read skew": "snapshot-isolation",
    "phantom": "snapshot-isolation",
    "G2-item write skew": "repeatable-read",
    "G2 predicate skew": "serializable",
    "stale read": "strong-snapshot-isolation",
    "partial commit": "snapshot-isolation",
}
BUILT_IN = [
    msgspec.structs.replace(each, expected=expectations(WEAKEST_OF_BUILT_IN[each.id]))
    for each in known_anomalies.SCENARIOS
]

OF_SINGLE_KEYS = [
    scenario(
        "rollback leaves a write",
        "read-committed",
        {"seat": 0, "meal": 0},
        """
        ann: begin, write seat 14, write meal 2, abort
        bob: begin, read meal as meal, read seat as seat, commit
        """,
        any_read_equals=[NamedRead("seat", 14), NamedRead("meal", 2)],
    ),
    scenario(
        "half of a commit",
        "snapshot-isolation",
        {"street": 1, "town": 1},
        """
        bob: begin
        ann: begin, write street 2, write town 2, commit
        bob: read town as town, read street as street, commit
        """,
        committed=["ann", "bob"],
        any_of_read_tuples=[{"town": 2, "street": 1}, {"town": 1, "street": 2}],
    ),
    scenario(
        "seen commit vanishes",
        "snapshot-isolation",
        {"text": 1, "index": 1},
        """
        eve: begin
        ann: begin, write text 2, write index 2, commit
        bob: begin, write index 3
        eve: read index as index
        bob: write text 3, commit
        eve: read text as text, commit
        """,
        committed=["ann", "bob", "eve"],
        any_of_read_tuples=[{"index": 2, "text": 1}, {"index": 3, "text": 1}],
    ),
    scenario(
        "overwritten deposit",
        "snapshot-isolation",
        {"balance": 100},
        """
        ann: begin, read balance as anns
        bob: begin, read balance as bobs, write balance bobs plus 30, commit
        ann: write balance anns plus 5, commit
        """,
        committed=["ann", "bob"],
        all_reads_equal={"anns": 100, "bobs": 100},
    ),
    scenario(
        "answer before question",
        "snapshot-isolation",
        {"question": 0, "answer": 0},
        """
        eve: begin
        ann: begin, write question 6, commit
        bob: begin, read question as asked, write answer asked plus 1, commit
        eve: read answer as answer, read question as question, commit
        """,
        committed=["ann", "bob", "eve"],
        all_reads_equal={"asked": 6, "answer": 7, "question": 0},
    ),
    scenario(
        "long fork",
        "snapshot-isolation",
        {"north": 0, "south": 0},
        """
        eve: begin
        joe: begin
        ann: begin, write north 3
        bob: begin, write south 8, commit
        ann: commit
        eve: read north as eves_north, read south as eves_south, commit
        joe: read south as joes_south, read north as joes_north, commit
        """,
        committed=["ann", "bob", "eve", "joe"],
        all_reads_equal={"eves_north": 3, "eves_south": 0, "joes_north": 0, "joes_south": 8},
    ),
    # Ann adds a receipt to the open day. Eve's report shows that day as closed, but without the receipt.
    scenario(
        "read-only anomaly",
        "repeatable-read",
        {"day": 1, "receipts": 0},
        """
        ann: begin, read day as open
        bob: begin, write day 2, commit
        eve: begin, read day as day, read receipts as reported, commit
        ann: write receipts 25, commit
        """,
        committed=["ann", "bob", "eve"],
        all_reads_equal={"open": 1, "day": 2, "reported": 0},
    ),
    scenario(
        "session forgets",
        "strong-session-snapshot-isolation",
        {"password": 1},
        """
        change: begin, read password as old, write password 2, commit
        login: begin, read password as valid, commit
        """,
        committed=["change", "login"],
        same_session=["change", "login"],
        all_reads_equal={"old": 1, "valid": 1},
    ),
    scenario(
        "own write is missed",
        "snapshot-isolation",
        {"draft": 1},
        "ann: begin, write draft 2, read draft as shown, commit",
        all_reads_equal={"shown": 1},
    ),
]

OF_SCANS_DELETES_AND_CRASHES = [
    scenario(
        "own delete is missed",
        "snapshot-isolation",
        {"draft": 1},
        "ann: begin, delete draft, read draft as shown, commit",
        read_not_equal={"shown": None},
    ),
    scenario(
        "lost one of three",
        "snapshot-isolation",
        {"votes": 12},
        """
        ann: begin, read votes as anns
        bob: begin, read votes as bobs, write votes bobs plus 1
        eve: begin, read votes as eves
        bob: commit
        eve: write votes eves plus 1, commit
        ann: write votes anns plus 1, commit
        """,
        final_not_equal={"votes": "one more for each commit"},
    ),
    scenario(
        "scan sees a later value",
        "snapshot-isolation",
        {"price/tea": 3, "price/cake": 4},
        """
        ann: begin, read price/tea as tea
        bob: begin, add 2 under price/, commit
        ann: scan price/ as menu, commit
        """,
        committed=["ann", "bob"],
        all_reads_equal={"tea": 3},
        scan_contains_value=ScanValue("menu", 6),
    ),
    scenario(
        "purge misses a row",
        "snapshot-isolation",
        {"stock/nuts": 0, "stock/bolts": 1},
        """
        ann: begin, delete each 0 under stock/
        bob: begin, write stock/bolts 0, commit
        ann: scan stock/ as left, commit
        """,
        committed=["ann", "bob"],
        scan_contains_value=ScanValue("left", 0),
    ),
    scenario(
        "purge of a changed row",
        "snapshot-isolation",
        {"stock/nuts": 0},
        """
        ann: begin, read stock/nuts as nuts
        bob: begin, read stock/nuts as ordered, add 50 under stock/, commit
        ann: delete each 0 under stock/, commit
        """,
        committed=["ann", "bob"],
        all_reads_equal={"nuts": 0, "ordered": 0},
    ),
    scenario(
        "audit during a transfer",
        "snapshot-isolation",
        {"till/1": 70, "till/2": 20, "till/3": 10},
        """
        ann: begin, read till/1 as full, write till/1 full plus -40
        bob: begin, scan till/ as audit
        ann: read till/3 as low, write till/3 low plus 40, commit
        bob: commit
        """,
        committed=["ann", "bob"],
        scan_sum_not_equal=ScanSum("audit", 100),
    ),
    scenario(
        "crash keeps one write",
        "read-uncommitted",
        {"ticket": 0, "payment": 0},
        "ann: begin, write ticket 1, write payment 60, commit_and_crash_coordinator",
        final_any_of=[{"ticket": 1, "payment": 0}, {"ticket": 0, "payment": 60}],
    ),
]

SCENARIOS = [*BUILT_IN, *OF_SINGLE_KEYS, *OF_SCANS_DELETES_AND_CRASHES]

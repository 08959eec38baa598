"""Transactions against a fake cluster: their reads, conflicts, requests and limits."""

import asyncio
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.client.api.client import AsyncClient
from kvstore.client.transactions import read_write_set
from kvstore.client.values import codecs
from kvstore.core.errors import (
    ClientClosed,
    DeadlineExceeded,
    InvalidRequest,
    TransactionConflict,
    TransactionExpired,
    TransactionTooLarge,
    WrongMode,
    WrongType,
)
from kvstore.transactions.messages import Release
from tests.support.client.fake_store import TransactionalCluster
from tests.support.client.virtual_client import play

KEYS = [b"a", b"b", b"c", b"ca", b"cb", b"d"]
STEPS = st.lists(
    st.one_of(
        st.tuples(st.just("get"), st.sampled_from(KEYS)),
        st.tuples(st.just("put"), st.sampled_from(KEYS), st.binary(min_size=1, max_size=2)),
        st.tuples(st.just("delete"), st.sampled_from(KEYS)),
        st.tuples(st.just("scan"), st.sampled_from([b"", b"c"]), st.sampled_from([None, 1, 2])),
    ),
    max_size=12,
)


@given(
    before=st.dictionaries(st.sampled_from(KEYS), st.binary(min_size=1, max_size=2)),
    steps=STEPS,
    other=st.none() | st.sampled_from(KEYS),
)
@pytest.mark.detects("own-writes-are-seen")
def test_a_transaction_behaves_like_a_private_dict_or_fails(
    before: dict[bytes, bytes], steps: list[Any], other: bytes | None
) -> None:
    """Another client writes `other` after the first read. That is never seen, and conflicts if the key was read."""

    async def scenario(cluster: TransactionalCluster, db: AsyncClient) -> None:
        for key, value in before.items():
            cluster.put(key, value)
        model, read, perhaps_read = dict(before), {b"first"}, set[bytes]()
        tx = db.transaction()
        await tx.get(b"first")
        if other is not None:
            cluster.put(other, b"other")
        written: dict[bytes, bytes | None] = {}
        for step in steps:
            match step:
                case "get", key:
                    assert await tx.get(key) == model.get(key)
                    read |= {key} - set(written)
                case "put", key, value:
                    await tx.put(key, value)
                    written[key] = model[key] = value
                case "delete", key:
                    await tx.delete(key)
                    written[key] = None
                    model.pop(key, None)
                case "scan", prefix, limit:
                    wanted = sorted(item for item in model.items() if item[0].startswith(prefix))
                    assert [item async for item in tx.scan(prefix, limit=limit)] == wanted[:limit]
                    (read if limit is None else perhaps_read).update(k for k in KEYS if k.startswith(prefix))
        try:
            await tx.commit()
        except TransactionConflict:
            assert other in read | perhaps_read
        else:
            assert other not in read
            for key in KEYS:
                outside = b"other" if key == other else before.get(key)
                assert await db.get(key) == written.get(key, outside)

    cluster = TransactionalCluster()
    play(scenario, cluster)  # type: ignore[arg-type]


def run_scenario(scenario: Any, partitions: int = 4) -> Any:
    return play(scenario, TransactionalCluster(partitions))


def test_keyspaces_prefixes_and_codecs_in_one_transaction() -> None:
    async def scenario(cluster: TransactionalCluster, db: AsyncClient) -> None:
        cluster.add_keyspace("orders")
        async with db.transaction() as tx:
            users = tx.space("user:", codec=codecs.json)
            await users.put("1", {"name": "Ada"})
            await tx.keyspace("orders").put("17", b"tea")
            assert await users.get("1") == {"name": "Ada"} and await users.get("2", "nobody") == "nobody"
            assert [key async for key in users.scan(keys_only=True)] == [b"1"]
            assert await tx.get("17") is None
        assert await db.get("user:1") == b'{"name":"Ada"}' and await db.keyspace("orders").get("17") == b"tea"
        (branches,) = cluster.ended
        assert {cluster.partition_of(b"user:1").number, cluster.partition_of(b"17", "orders").number} <= set(branches)

    run_scenario(scenario)


def test_one_partition_is_one_branch_and_nothing_is_sent_if_the_block_raises() -> None:
    async def scenario(cluster: TransactionalCluster, db: AsyncClient) -> None:
        async with db.transaction() as tx:
            await tx.put("a", b"1")
            await tx.put("a", b"2")
            await tx.delete("b")
        (branches,) = cluster.ended
        (branch,) = branches.values()
        assert [command.value for command in branch.commands] == [b"2", b""]
        with pytest.raises(KeyError):
            async with db.transaction() as tx:
                await tx.put("a", b"3")
                raise KeyError
        async with db.transaction() as tx:
            await tx.put("a", b"4")
            await tx.rollback()
        assert len(cluster.ended) == 1 and await db.get("a") == b"2" and not tx.is_open
        with pytest.raises(InvalidRequest, match="was rolled back: begin another one"):
            await tx.get("a")

    run_scenario(scenario, partitions=1)


def test_write_skew_passes_only_at_snapshot_isolation() -> None:
    """Each of two doctors goes off duty, because the other one is on."""

    async def scenario(cluster: TransactionalCluster, db: AsyncClient) -> None:
        for level in ("snapshot", "serializable"):
            await db.put_many({"ada": b"on", "eve": b"on"})
            one, other = db.transaction(level=level), db.transaction(level=level)
            assert await one.get("eve") == await other.get("ada") == b"on"
            await one.put("ada", b"off")
            await other.put("eve", b"off")
            await one.commit()
            if level == "snapshot":
                await other.commit()
                continue
            with pytest.raises(TransactionConflict, match="b'ada' changed") as caught:
                await other.commit()
            assert caught.value.key == b"ada" and not caught.value.maybe_applied

    run_scenario(scenario, partitions=1)


def test_at_snapshot_the_first_committer_wins_and_for_update_holds_what_was_read() -> None:
    async def scenario(cluster: TransactionalCluster, db: AsyncClient) -> None:
        tx = db.transaction(level="snapshot")
        assert await tx.get("a") is None
        cluster.put(b"a", b"other")
        await tx.put("a", b"1")
        with pytest.raises(TransactionConflict):
            await tx.commit()
        tx = db.transaction(level="snapshot")
        assert await tx.get_for_update("a") == b"other"
        cluster.put(b"a", b"again")
        await tx.put("b", b"1")
        with pytest.raises(TransactionConflict):
            await tx.commit()

    run_scenario(scenario)


def test_a_read_only_transaction_sends_no_commit_unless_it_is_serializable_over_partitions() -> None:
    async def scenario(cluster: TransactionalCluster, db: AsyncClient) -> None:
        cluster.put(b"a", b"1")
        cluster.put(b"b", b"1")
        for level in ("snapshot", "serializable"):
            tx = db.transaction(level=level)
            assert await tx.get("a") == await tx.get("b") == b"1"
            assert [key async for key in tx.scan("a", keys_only=True)] == [b"a"]
            await tx.commit()
        tx = db.transaction(level="snapshot")
        assert await tx.get("a") == b"1"
        cluster.put(b"a", b"2")
        assert await tx.get("a") == b"1", "as of one instant"
        await tx.commit()
        for change in (b"a", b"ab"):
            tx = db.transaction()
            await tx.get("a")
            assert len([key async for key in tx.scan("a")]) == 1
            cluster.put(change, b"3")
            with pytest.raises(TransactionConflict):
                await tx.commit()
        assert not cluster.ended

    run_scenario(scenario)


def test_a_key_created_and_deleted_during_validation_is_a_conflict() -> None:
    """Locks can be lost, as they are here."""

    async def scenario(cluster: TransactionalCluster, db: AsyncClient) -> None:
        old = b"a"
        new = next(key for key in (b"n%d" % i for i in range(50)) if cluster.leader_of(key) != cluster.leader_of(old))

        def both_change(call: object) -> bool:
            cluster.delete(new)
            cluster.put(old, b"2")
            return False

        tx = db.transaction(strategy="pessimistic")
        assert [key async for key in tx.scan(new)] == []
        cluster.put(new, b"1")
        cluster.put(old, b"1")
        assert await tx.get(old) == b"1", "so it should have seen the other one, too"
        cluster.leader_of(new).before.append(both_change)
        with pytest.raises(TransactionConflict):
            await tx.commit()

    run_scenario(scenario)


def test_counters() -> None:
    async def scenario(cluster: TransactionalCluster, db: AsyncClient) -> None:
        await db.put("plain", b"x")
        async with db.transaction() as tx:
            visits = tx.counter("visits")
            await visits.add(2)
            cluster.put(b"elsewhere", b"")
            await visits.add(-5)
            assert await visits.value() == -3 and await tx.get("visits") == b"-3"
            assert [item async for item in tx.scan("visits")] == [(b"visits", b"-3")]
            with pytest.raises(InvalidRequest):
                await visits.add("1")  # type: ignore[arg-type]
            await tx.put("text", b"x")
            with pytest.raises(WrongType):
                await tx.counter("text").add()
            await tx.delete("text")
            await tx.counter("text").add(7)
            await tx.counter("text").add(1)
        assert await db.counter("visits").value() == -3 and await db.counter("text").value() == 8
        with pytest.raises(WrongType, match="b'plain' is not a counter"):
            async with db.transaction() as tx:
                await tx.counter("plain").add()

    run_scenario(scenario)


def test_an_expired_snapshot_is_a_conflict() -> None:
    async def scenario(cluster: TransactionalCluster, db: AsyncClient) -> None:
        from kvstore.core.errors import HistoryGone

        async with db.transaction() as tx:
            await tx.get("a")
            cluster.leader_of(b"b").before.append(lambda call: HistoryGone())
            with pytest.raises(TransactionConflict, match=r"b'b' has changed.*history_versions"):
                await tx.get("b")
            with pytest.raises(TransactionConflict):
                await tx.get("a")
            await tx.rollback()

    run_scenario(scenario)


def test_limits_are_reported_and_enforced(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(read_write_set, "OPERATIONS_MAX", 3)

    async def scenario(cluster: TransactionalCluster, db: AsyncClient) -> None:
        tx = db.transaction(timeout=10)
        await tx.get("a")
        await tx.get("a")
        await tx.put("b", b"1")
        await tx.put("b", b"22")
        left = tx.remaining()
        assert left.operations == 1 and 9 < left.seconds <= 10 and left.bytes == (16 << 20) - 2 * 64 - 4
        await tx.put("c", b"")
        with pytest.raises(TransactionTooLarge, match="at most 3 operations"):
            await tx.put("d", b"1")
        monkeypatch.setattr(read_write_set, "REQUEST_BYTES_MAX", 1_000)
        tx = db.transaction()
        with pytest.raises(TransactionTooLarge, match="at most 1,000 bytes, and with this it would have 1,065"):
            await tx.put("b", b"x" * 1_000)
        tx = db.transaction(timeout=10)
        await asyncio.sleep(10)
        with pytest.raises(TransactionExpired, match="exceeded its time limit"):
            await tx.commit()
        for wrong in ({"timeout": 61}, {"strategy": "hopeful"}, {"level": "dirty"}):
            with pytest.raises(InvalidRequest):
                db.transaction(**wrong)  # type: ignore[arg-type]
        with pytest.raises(InvalidRequest, match="cannot be used in a session"):
            db.session().transaction()

    run_scenario(scenario)


def test_other_modes_are_refused_with_an_alternative() -> None:
    async def scenario(cluster: TransactionalCluster, db: AsyncClient) -> None:
        cluster.add_keyspace("carts").mode = "leaderless"
        with pytest.raises(WrongMode, match="with a leader"):
            async with db.transaction() as tx:
                await tx.keyspace("carts").put("42", b"tea")

    run_scenario(scenario)


def test_a_commit_whose_answer_is_lost_is_applied_once_and_has_an_outcome() -> None:
    async def scenario(cluster: TransactionalCluster, db: AsyncClient) -> None:
        leader = cluster.leader_of(b"a")

        def swallow(call: Any) -> bool | None:
            if call.WhichOneof("body") != "write":
                return False
            cluster.execute(leader, cluster.partitions[call.group], call)
            return None

        leader.always = swallow
        tx = db.transaction()
        await tx.counter("a").add(1)
        with pytest.raises(DeadlineExceeded) as caught:
            await tx.commit(timeout=1)
        leader.always = None
        assert caught.value.maybe_applied and caught.value.facts["operation"] == str(tx.operation)
        assert (await db.outcome(caught.value)).verdict == "written" == (await db.outcome(tx.operation)).verdict
        assert await db.counter("a").value() == 1

    run_scenario(scenario)


def test_only_conflicts_are_retried() -> None:
    async def scenario(cluster: TransactionalCluster, db: AsyncClient) -> None:
        tries = 0

        @db.transactional(retries=3)
        async def bump(tx: Any, key: str, *, by: int, disturbed: int) -> int:
            """Add to a number."""
            nonlocal tries
            tries += 1
            number = int(await tx.get(key, b"0")) + by
            if tries <= disturbed:
                cluster.put(key.encode(), b"%d" % (100 * tries))
            await tx.put(key, b"%d" % number)
            return number

        assert await bump("n", by=1, disturbed=2) == 201 and tries == 3 and bump.__doc__ == "Add to a number."
        tries = 0
        with pytest.raises(TransactionConflict):
            await bump("n", by=1, disturbed=9)
        assert tries == 4

        @db.transactional
        async def fail(tx: Any) -> None:
            nonlocal tries
            tries += 1
            raise ValueError("no money")

        with pytest.raises(ValueError, match="no money"):
            await fail()
        assert tries == 5

    run_scenario(scenario)


def test_pessimistic_transactions_lock_their_keys_and_release_them() -> None:
    async def scenario(cluster: TransactionalCluster, db: AsyncClient) -> None:
        tx = db.transaction(strategy="pessimistic")
        await asyncio.gather(tx.get("a"), tx.get_for_update("b"), tx.put("c", b"1"))
        assert cluster.locks.held == {b"a", b"b", b"c"} and cluster.locks.exclusive == {b"b", b"c"}
        await tx.commit()
        await asyncio.sleep(1)
        assert not cluster.locks.held and not [end for end in cluster.ended if isinstance(end, Release)]
        for end in (tx.rollback, tx.commit):
            tx = db.transaction(strategy="pessimistic")
            await tx.get("a")
            await (tx.commit() if end == tx.commit else tx.rollback())
            await asyncio.sleep(1)
            assert not cluster.locks.held

    run_scenario(scenario)


def test_the_older_of_two_transactions_gets_a_contended_key() -> None:
    async def scenario(cluster: TransactionalCluster, db: AsyncClient) -> None:
        old, young = db.transaction(strategy="pessimistic"), db.transaction(strategy="pessimistic")
        await old.get("x")
        cluster.now += 1
        await young.put("a", b"young")
        await old.put("a", b"old")
        with pytest.raises(TransactionConflict):
            await young.get("b")
        await old.commit()
        assert await db.get("a") == b"old"

    run_scenario(scenario)


def test_an_abandoned_transaction_releases_its_locks() -> None:
    async def scenario(cluster: TransactionalCluster, db: AsyncClient) -> None:
        await db.transaction(strategy="pessimistic", timeout=2).get("a")
        assert cluster.locks.held
        await asyncio.sleep(3)
        assert not cluster.locks.held
        await db.put("b", b"1")
        assert cluster.partition_of(b"b").batches[-1][0] > 1, "its number does not keep others from being forgotten"

    run_scenario(scenario)


def test_a_closed_client_releases_the_locks_of_its_transactions() -> None:
    async def scenario(cluster: TransactionalCluster, db: AsyncClient) -> None:
        rolled_back, forgotten = db.transaction(strategy="pessimistic"), db.transaction(strategy="pessimistic")
        await rolled_back.get("a")
        await forgotten.put("b", b"1")
        await rolled_back.rollback()
        await db.close()
        assert not cluster.locks.held
        with pytest.raises(ClientClosed):
            await forgotten.commit()

    run_scenario(scenario)

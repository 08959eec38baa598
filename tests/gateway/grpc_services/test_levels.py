"""Each combination of the fields for durability and freshness is honoured or refused, in the words of kv.proto."""

import re
from itertools import count, product

import grpc
import pytest

from kvstore.client.routes.request_modes import ReadMode
from kvstore.gateway.grpc_services import levels, wording
from kvstore.partitioning.keyspaces import Settings
from kvstore.testing import LocalCluster
from kvstore.v1 import kv_pb2 as pb
from kvstore.v1.kv_pb2_grpc import KvStub

pytestmark = pytest.mark.cluster

KEYSPACES = {
    "leader": {"acks": "leader"},
    "leaderless": {"mode": "leaderless"},
    "multileader": {"mode": "multileader"},
    "counters": {"mode": "multileader", "conflicts": "crdt"},
}
DISKS = {pb.ACKS_UNSPECIFIED: 1, pb.ACKS_LEADER: 1, pb.ACKS_MAJORITY: 2, pb.ACKS_ALL: 3}
ADDITION = {"type": pb.VALUE_TYPE_COUNTER, "verb": pb.VERB_ADD, "arguments": [{"whole": 1}]}
KEYS = (b"key:%d" % number for number in count())


@pytest.fixture(scope="module")
def call():
    """Makes a call, and returns its reply or the message of its refusal."""

    def call(method, keyspace, **fields):
        try:
            return getattr(KvStub(channel), method)(getattr(pb, f"{method}Request")(keyspace=keyspace, **fields), 60)
        except grpc.RpcError as error:
            assert error.code() is grpc.StatusCode.INVALID_ARGUMENT, error
            return error.details()

    with LocalCluster(3) as cluster, grpc.insecure_channel(cluster.processes.node(1).client) as channel:
        for name, settings in KEYSPACES.items():
            cluster.client(timeout=60).create_keyspace(name, partitions=1, **settings)
        yield call


@pytest.mark.parametrize("keyspace", KEYSPACES)
def test_a_write_is_on_as_many_disks_as_each_field_asks_for(call, keyspace):
    first = ("Update", ADDITION) if keyspace == "counters" else ("Put", {})
    for acks, quorum in product(DISKS, range(5)):
        key = next(KEYS)
        for method, fields in (first, ("Delete", {})):
            reply = call(method, keyspace, key=key, acks=acks, write_quorum=quorum, **fields)
            if quorum > 3 or (keyspace, acks, quorum) == ("leaderless", pb.ACKS_LEADER, 0):
                assert "write_quorum" in reply
                break
            assert not reply.found or reply.receipt.on_disk >= max(DISKS[acks], quorum), (method, acks, quorum)

    assert "write_quorum" in call("PutMany", keyspace, pairs=[{"key": b"k"}], write_quorum=4)
    assert "does not define" in call("Put", keyspace, key=b"k", sloppy=9)


def test_a_read_is_as_fresh_as_each_field_asks_for(call):
    for mode in (ReadMode(pb.READ_LEVEL_FOLLOWER, quorum=2), ReadMode(pb.READ_LEVEL_LEADER, max_staleness_ms=1)):
        assert levels.reconciled_read(mode, Settings("orders")).level == pb.READ_LEVEL_LINEARIZABLE

    assert not call("Get", "leaderless", key=b"k", max_staleness_ms=1).record.exists
    assert "max_staleness_ms" in call("Get", "leaderless", key=b"k", max_staleness_ms=1, read_quorum=1)
    assert "max_staleness_ms" in call("GetMany", "multileader", keys=[b"k"], max_staleness_ms=1)


def test_errors_name_the_fields_of_the_request(call):
    mistakes = [
        ("Put", {"if_absent": True}),
        ("Put", {"if_absent": True, "isolation": "causal"}),
        ("Put", {"isolation": "causal"}),
        ("Put", {"acks": pb.ACKS_LEADER}),
        ("Put", {"sloppy": pb.SLOPPY_YES}),
        ("Get", {"level": pb.READ_LEVEL_LINEARIZABLE}),
        ("Expire", {"ttl_ms": 1, "expires_ms": 1}),
    ]
    replies = [call(method, name, key=next(KEYS), **fields) for name, (method, fields) in product(KEYSPACES, mistakes)]
    replies += [call("DeleteRange", "leader", prefix=b"")]
    replies += [call("DeleteRange", "leader"), call("PutMany", "counters", pairs=[{"key": b"k"}]).failures[0].message]
    messages = "\n".join(each for each in replies if isinstance(each, str))

    assert not re.search(r"\w\(|=True|level=|read=", messages)
    assert [phrase for phrase in wording._PHRASES.values() if phrase not in messages] == []


@pytest.mark.parametrize("keyspace", ["leaderless", "multileader"])
def test_events_of_expiry_are_refused_without_a_leader(call, keyspace):
    with pytest.raises(grpc.RpcError, match="watch without expirations"):
        next(call("Watch", keyspace, expirations=True))

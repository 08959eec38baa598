"""Detects a disk that was rolled back, because an older copy of it was restored, and lets its replicas recover.

The copy may be one of the folder, or a snapshot of the machine. Such a disk lacks writes that the node had acknowledged
and votes that it had given, and does not show it. Only peers can detect it. The rule is:

* Each batch adds one to the *position* of the disk, and each start of the node has a random number, its *boot*
  (`storage/disk_history.py`). Heartbeats have the position that is on disk, and the list of starts that wrote it.
* Each node keeps the latest such position of each peer, and returns it with its own heartbeats. It also stores these
  positions (`PeerDisks`), so that they are still known after a stop of all nodes.
* A node whose disk does not have the position that a peer knows, written by the same boot, is *behind*. The peer
  ignores its messages for groups. The node itself stops at once, takes a new incarnation in its manifest, and starts
  again. All its replicas then keep what they have but start as RECOVERING, as after the loss of a disk: they do not
  vote, acknowledge or count until they have caught up (`replication/raft/recovery.py`,
  `replication/leaderless/range_reads.py`, `replication/multileader/state_transfer.py`).
* A disk is also behind if all replicas of the node have recovered on another one since, as when it started once
  without its volume. The peers then record the position REPLACED for all its earlier disks. If a replica could not
  recover, the earlier disk may be needed for its majority, and is not replaced.

Why this is correct: a position is sent only when it is on disk, and positions are written in order. So a disk that was
not rolled back has every position that was ever sent, written by the boot that sent it, and its node is never taken for
behind. Conversely, a disk that was restored from before a position that a peer knows either ends before it, or was
continued by another boot.

The rule is log matching as in Raft (term and index), for a whole disk. Related checks:

* etcd/raft compares only the log of one group. With each heartbeat the leader sends a commit index up to which the
  follower has acknowledged the log, and a follower whose log ends before that panics ("tocommit is out of range",
  `raftLog.commitTo`).
* Viewstamped Replication Revisited (Liskov & Cowling, 2012, §4.3) needs no check, because it does not rely on disks: a
  replica that restarts after a crash always recovers its state from the others before it takes part.

`recover_if_older` prepares the replicas on such a disk, before a node opens it. All of them have to recover, as after
the loss of a disk, but nothing is deleted that may be the last copy:

* Replicas in leader mode keep their log and state, and continue from there. So does the only replica of a partition.
* Others begin empty. Their old records may have values whose tombstones are removed everywhere; merged with the records
  of other replicas, such values would reappear. These records are put aside, as a group whose number has the top bit,
  until the replica has recovered. A multileader replica then applies the writes of that log that no other leader has.

`accept` is for the case that so many disks are older copies that no replica can recover: it accepts a copy permanently.
Use it for one node at a time, while those with newer logs run: that node votes for them, and the others recover. Two
that were accepted together could elect one another, and contradict what a third one has committed.

Limits:

* All nodes restored together are not detected, because no peer knows a later position. This is how a backup is
  restored, and the cluster continues. All nodes must be stopped while the copies are made. Copies of running nodes that
  are made one after the other refute each other, and replicas wait until `kvstore node accept-older` is run.
* Peers that cannot be reached do not help. Example: n1 and n2 acknowledged writes while n3 was down, and then n2's disk
  is rolled back. If n2 and n3 start without n1, they are a majority and serve without these writes. When n1 starts
  later, n2 is detected, and the writes of one side are set aside (`lost_writes.py`).
* Positions of peers are stored with the next batch that is written anyway, at most once a second, and at an orderly
  stop. If all nodes are killed, a disk is not detected that lacks only the writes of the last second, or only the last
  write.
* The loss of writes after the last heartbeat that a peer received is not detected. These are some 10 ms of work,
  because a heartbeat follows soon after each write.
* Requests that need no other replica wait for the first heartbeats of the peers. If none arrives within the timeout,
  the node answers from its older data, and a leaderless write that only this replica has is lost when it is detected.
* A machine that is resumed from a snapshot while the process runs keeps its boot number. Peers see its position go back
  and ignore it. But if it writes more than was lost before its next heartbeat arrives, it looks as if nothing had
  happened.
* An earlier disk is not detected if only some replicas recovered on the later one, although those have acknowledged
  writes; nor by peers that have lost their own disks since they last saw it.
* A leaderless replica that has become the only one since the copy was made recovers as an empty one.
* More than `STARTS_KEPT` starts after the copy, older positions can no longer be compared.

The positions of the peers are in one row:

    row pp := record(msgpack {peer: {incarnation: [boot, position]}})

The row is optional: without it, the positions are known again after the next heartbeats.
"""

from collections.abc import Mapping

import msgspec

from kvstore.core.checksummed import verified_body, with_checksum
from kvstore.core.errors import Corruption, ForeignData
from kvstore.core.ids import METADATA_GROUP, GroupId, Incarnation, Millis, NodeId, Term, has_same_origin
from kvstore.core.log_entries import LOG_START, HardState
from kvstore.core.voter_status import VoterStatus
from kvstore.node.effects import REPLACED, DiskSeen
from kvstore.node.members.liveness import Identity, Peer
from kvstore.node.metadata.state_machine import MetadataState
from kvstore.placement.ring import Ring
from kvstore.replication.raft.recovery import VOTE_USED
from kvstore.storage import entry_log
from kvstore.storage.disk_history import DiskHistory, claim, owner_of
from kvstore.storage.engine import DiskBatch, Engine, Reader
from kvstore.storage.entry_log import load_hard_state, put_hard_state
from kvstore.storage.group_metadata import (
    BEHIND,
    GroupMetadata,
    delete_metadata,
    kept_number,
    load_all_metadata,
    load_metadata,
    next_data_id,
    put_metadata,
)
from kvstore.storage.keys import PEER_DISKS, deletion_key, hard_state_key, log_key, log_range

SAVE_INTERVAL_MS = 1_000
_TERMS_SKIPPED = 1 << 32
"""More terms than can have passed since the copy was made. It is unknown in which of them this node has voted."""


def is_rolled_back(history: DiskHistory, seen: DiskSeen) -> bool:
    """Return whether the state of this disk that a peer knows proves that the disk was rolled back."""
    return seen.incarnation == history.incarnation and history.is_refuted_by(seen.boot, seen.position)


def describe_rollback(history: DiskHistory, peer: NodeId, seen: DiskSeen) -> str:
    """Return the message for the operator."""
    if seen.position == REPLACED:
        proof = f"{peer} knows that the node has run on another disk since"
    else:
        proof = f"{peer} knows its position {seen.position}, and this start found it at {history.opened_at}"
    return (
        f"this node's disk is an older copy: {proof}. Acknowledged writes may be missing here. The files are kept; the "
        "node starts again as a new incarnation, and neither votes nor acknowledges until it has caught up"
    )


# ── recovery of the replicas ──────────────────────────────────────────────────────────────────────────────────────────


def check_rows_owner(engine: Engine, identity: Identity, where: str) -> None:
    """Check that rows which another incarnation wrote are not those of another node or cluster.

    `recover_if_older` would continue with them, and Raft cannot tell the logs of two clusters apart. Raises ForeignData
    or Corruption.
    """
    if owner_of(engine) in (0, identity.incarnation):
        return
    advice = "put this node's own files there, or start it with an empty data directory"
    if identity.me in _load(engine):  # no node is its own peer
        raise ForeignData(f"the data file in {where} belongs to another node than its manifest: {advice}")
    listed, zero = identity.member_list, load_metadata(engine, METADATA_GROUP)
    if listed is None or zero is None:
        return  # without a list, heartbeats have the timeline of the rows, and the peers refuse them
    try:
        timeline = MetadataState(engine, zero.data_id).now.timeline
    except Corruption:  # the node will get the metadata from a peer
        return
    if timeline and not has_same_origin(timeline, listed.timeline):
        raise ForeignData(f"the data file in {where} belongs to another cluster than its manifest: {advice}")


def recover_if_older(engine: Engine, incarnation: Incarnation) -> None:
    """Let all replicas recover if an earlier incarnation of the node wrote the disk.

    Raises Corruption or StorageFull.
    """
    if owner_of(engine) in (0, incarnation):
        return
    batch = DiskBatch(urgent=True)
    all_metadata = dict(load_all_metadata(engine))
    zero = all_metadata.get(METADATA_GROUP)
    try:
        ring = MetadataState(engine, zero.data_id).now.ring() if zero is not None else None
    except Corruption:  # the node will get the metadata from a peer
        ring = None
    data_id = next_data_id(engine)
    for group, group_metadata in all_metadata.items():
        if group_metadata.voter_status in (VoterStatus.HINTS_ONLY, VoterStatus.KEPT, VoterStatus.EMPTIED):
            continue
        if _can_continue(engine, group, ring):
            put_metadata(batch, group, group_metadata.as_behind())
            continue
        if kept_number(group) in all_metadata:  # a second older copy: records since the first one are of no use
            batch.put(deletion_key(group_metadata.data_id), b"")
            entry_log.reset(batch, group)
        else:
            _move_log(engine, batch, group, kept_number(group))
            put_metadata(batch, kept_number(group), group_metadata.with_voter_status(VoterStatus.KEPT))
        put_metadata(batch, group, GroupMetadata(data_id, LOG_START, joined=group_metadata.joined).as_behind())
        data_id += 1
    claim(engine, batch, incarnation)
    engine.commit(batch)


def _can_continue(reader: Reader, group: GroupId, ring: Ring | None) -> bool:
    """Return whether a replica can continue with its state. If the ring lacks the group, a hard state shows leader
    mode.
    """
    where = ring.place_of(group) if ring is not None else None
    if group == METADATA_GROUP or where is None:
        return group == METADATA_GROUP or reader.get(hard_state_key(group)) is not None
    return where.keyspace.settings.mode == "leader" or len(where.partition.replicas) == 1


def _move_log(reader: Reader, batch: DiskBatch, group: GroupId, to: GroupId) -> None:
    for key, row in reader.scan(*log_range(group)):
        batch.put(log_key(to, entry_log.decode_row(key, row).index), row)
    entry_log.reset(batch, group)


def accept(engine: Engine) -> list[GroupId]:
    """Accept the content of an older copy permanently. Return its groups, whose replicas vote and serve at once.

    Writes are lost that were only on this disk, and on others with older copies, after these copies were made. Raises
    Corruption or StorageFull.
    """
    batch = DiskBatch(urgent=True)
    all_metadata = dict(load_all_metadata(engine))
    accepted = [
        group
        for group, group_metadata in all_metadata.items()
        if group_metadata.voter_status == VoterStatus.RECOVERING and group_metadata.disk == BEHIND
    ]
    for group in accepted:
        kept = all_metadata.get(kept_number(group))
        if kept is not None:
            batch.put(deletion_key(all_metadata[group].data_id), b"")
            entry_log.reset(batch, group)
            _move_log(engine, batch, kept_number(group), group)
            delete_metadata(batch, kept_number(group))
            put_metadata(batch, group, kept.with_voter_status(VoterStatus.VOTER))
            continue
        put_metadata(batch, group, all_metadata[group].with_voter_status(VoterStatus.VOTER))
        put_hard_state(batch, group, HardState(Term(load_hard_state(engine, group).term + _TERMS_SKIPPED), VOTE_USED))
    if accepted:
        engine.commit(batch)
    return accepted


# ── stored states of the peers' disks ─────────────────────────────────────────────────────────────────────────────────

_ENCODER = msgspec.msgpack.Encoder()

_DECODER = msgspec.msgpack.Decoder(dict[str, dict[int, tuple[int, int]]])


class PeerDisks:
    """The stored disk states of the peers."""

    __slots__ = ("_peers", "_save_at", "_stored")

    def __init__(self, reader: Reader, peers: Mapping[NodeId, Peer]) -> None:
        """Load the stored states into `peers`. Raises Corruption."""
        for name, disks in _load(reader).items():
            if name in peers:
                peers[NodeId(name)].disks = {
                    incarnation: DiskSeen(Incarnation(incarnation), boot, position)
                    for incarnation, (boot, position) in disks.items()
                }
        self._peers = peers
        self._stored = self._encoded()
        self._save_at = Millis(0)

    def save(self, batch: DiskBatch, now: Millis, *, at_once: bool = False) -> None:
        """Add the states to a batch if they have changed, and the last time was long enough ago or `at_once` is set."""
        if now < self._save_at and not at_once:
            return
        states = self._encoded()
        if states != self._stored:
            self._stored, self._save_at = states, Millis(now + SAVE_INTERVAL_MS)
            batch.put_log(PEER_DISKS, with_checksum(states))

    def _encoded(self) -> bytes:
        return _ENCODER.encode(
            {
                name: {seen.incarnation: (seen.boot, seen.position) for seen in peer.disks.values()}
                for name, peer in self._peers.items()
                if peer.disks
            }
        )


def _load(reader: Reader) -> dict[str, dict[int, tuple[int, int]]]:
    row = reader.get(PEER_DISKS)
    if row is None:
        return {}
    try:
        return _DECODER.decode(verified_body(row, "the row with the disk states of the peers"))
    except msgspec.DecodeError as error:
        raise Corruption(f"the row with the disk states of the peers cannot be decoded: {error}") from error

"""Detects a disk that was rolled back, because an older copy of it was restored.

The node calls `is_rolled_back` for each heartbeat that it receives. `older_disk.py` prepares the recovery.

The copy may be one of the folder, or a snapshot of the machine. Such a disk lacks writes that the node had acknowledged
and votes that it had given, and does not show it. Only peers can detect it. The rule is:

* Each batch adds one to the write sequence of the disk, and the disk records which boot of the node wrote it
  (`storage/disk_history.py`). Heartbeats have the write sequence that is on disk, and the list of starts that wrote it.
* Each node keeps the latest write sequence of each peer, and returns it with its own heartbeats. It also stores
  it (`PeerDisks`), so that it is still known after a stop of all nodes.
* A node whose disk does not have the write sequence that a peer knows, written by the same boot, is *behind*. The peer
  ignores its messages for replica sets. The node itself stops at once, takes a new incarnation in its manifest, and
  starts again. All its replicas then keep what they have but start as RECOVERING, as after the loss of a disk: they do
  not vote, acknowledge or count until they have caught up (`replication/raft/recovery.py`,
  `replication/leaderless/rebuild.py`, `replication/multileader/state_transfer.py`).
* A disk is also behind if a replica of the node has recovered on another one since, as when it started once without
  its volume. The peers then record the write sequence REPLACED for all its earlier disks. If another replica needs the
  earlier disk for its majority, it waits for `kvstore node accept-older`.

Why this is correct: a write sequence is sent only when it is on disk, and batches are written in order. So a disk that
was not rolled back has every write sequence that was ever sent, written by the boot that sent it, and its node is never
taken for behind. Conversely, a disk that was restored from before a write sequence that a peer knows either ends before
it, or was continued by another boot.

The rule is log matching as in Raft (term and index), for a whole disk. Related checks:

* etcd/raft compares only the log of one group. With each heartbeat the leader sends a commit index up to which the
  follower has acknowledged the log, and a follower whose log ends before that panics ("tocommit is out of range",
  `raftLog.commitTo`).
* Viewstamped Replication Revisited (Liskov & Cowling, 2012, §4.3) needs no check, because it does not rely on disks: a
  replica that restarts after a crash always recovers its state from the others before it takes part.

Limits:

* All nodes restored together are not detected, because no peer knows a later write sequence. This is how a backup is
  restored, and the cluster continues. All nodes must be stopped while the copies are made. Copies of running nodes that
  are made one after the other refute each other, and replicas wait until `kvstore node accept-older` is run.
* Peers that cannot be reached do not help. Example: n1 and n2 acknowledged writes while n3 was down, and then n2's disk
  is rolled back. If n2 and n3 start without n1, they are a majority and serve without these writes. When n1 starts
  later, n2 is detected, and the writes of one side are set aside (`lost_writes.py`).
* Write sequences of peers are stored with the next batch that is written anyway, at most once a second, and at an
  orderly stop. If all nodes are killed, a disk is not detected that lacks only the writes of the last second, or only
  the last write.
* The loss of writes after the last heartbeat that a peer received is not detected. These are some 10 ms of work,
  because the peers that rely on a write get a heartbeat soon after it (`members/write_sequence_reports.py`). If
  none of those can be reached later, they are up to five heartbeat intervals (`members/heartbeat_pauses.py`).
* Requests that need no other replica wait for the first heartbeats of the peers. If none arrives within the timeout,
  the node answers from its older data, and a leaderless write that only this replica has is lost when it is detected.
* A machine that is resumed from a snapshot while the process runs keeps its boot number. Peers see its write sequence
  go back and ignore it. But if it writes more than was lost before its next heartbeat arrives, it looks as if nothing
  had happened.
* An earlier disk is not detected by peers that have lost their own disks since they last saw it.
* A leaderless replica that has become the only one since the copy was made recovers as an empty one.
* More than `STARTS_KEPT` starts after the copy, older write sequences can no longer be compared.
"""

from kvstore.core.ids import NodeId
from kvstore.node.step.effects import REPLACED, DiskSeen
from kvstore.storage.disk_history import DiskHistory


def is_rolled_back(disk_history: DiskHistory, seen: DiskSeen) -> bool:
    """Return whether the state of this disk that a peer knows proves that the disk was rolled back."""
    return seen.incarnation == disk_history.incarnation and disk_history.is_refuted_by(seen.boot, seen.write_sequence)


def describe_rollback(disk_history: DiskHistory, peer: NodeId, seen: DiskSeen) -> str:
    """Return the message for the operator."""
    if seen.write_sequence == REPLACED:
        proof = f"{peer} knows that the node has run on another disk since"
    else:
        proof = (
            f"{peer} knows its write sequence {seen.write_sequence}, "
            f"and this start found it at {disk_history.opened_at}"
        )
    return (
        f"this node's disk is an older copy: {proof}. Acknowledged writes may be missing here. The files are kept; the "
        "node starts again as a new incarnation, and neither votes nor acknowledges until it has caught up"
    )

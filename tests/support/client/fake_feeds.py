"""A fake cluster whose partitions keep a log, and whose nodes serve it to watches."""

from kvstore.clocks.causality import Versions
from kvstore.clocks.encoding import decode_context, encode, encode_context
from kvstore.core.errors import FeedCompacted, NotLeader
from kvstore.data_model.change_feed import FeedChange, encode_feed, encode_row
from kvstore.v1 import kv_pb2 as pb
from tests.support.client.fake_cluster import Answer, FakeCluster, FakeNode, failure_of


class FeedCluster(FakeCluster):
    """See the module. A test writes with `write`."""

    def __init__(self, nodes: int = 3, partitions: int = 4) -> None:
        super().__init__(nodes, partitions)
        self.logs: dict[int, list[list[FeedChange]]] = {number: [] for number in self.partitions}
        """For each group, the batches of writes in log order."""
        self.begins = dict.fromkeys(self.partitions, 0)
        """The number of compacted entries of each log."""
        self.behind_ms = 0
        self.changes_per_reply = 1_000
        self._parked: list[tuple[FakeNode, pb.Call]] = []

    def write(self, *pairs: tuple[bytes, bytes | None]) -> None:
        """Write some keys of one partition together; None deletes."""
        partition_id, changes = self.partition_of(pairs[0][0]), []
        for key, value in pairs:
            partition_id.timestamp += 1
            changes.append(FeedChange(key, partition_id.timestamp, value, 0, 7, partition_id.timestamp))
            if value is None:
                partition_id.rows.pop(key, None)
            else:
                partition_id.rows[key] = (partition_id.timestamp, value)
        self.logs[partition_id.number].append(changes)
        parked, self._parked = self._parked, []
        for node, call in parked:
            self._send(node, call)

    def elect(self, group: int, to: str) -> None:
        """Change the leader; the old one knows that it no longer leads."""
        self.move_leader(group, to, publish=False)
        parked, self._parked = self._parked, []
        for node, call in parked:
            self._send(node, call)

    def _send(self, node: FakeNode, call: pb.Call) -> None:
        answer = self.serve(node, call)
        if isinstance(answer, pb.Reply):
            answer.id = call.id
        elif answer is not None:
            answer = pb.Reply(id=call.id, failure=failure_of(answer))
        for link in node.links if answer is not None else ():
            link.push(pb.SessionReply(replies=[answer]))

    def serve(self, node: FakeNode, call: pb.Call) -> Answer:
        if not call.HasField("feed"):
            return super().serve(node, call)
        group, log = self.partitions[call.group], self.logs[call.group]
        if group.leader != node.name:
            return NotLeader(f"{node.name} does not lead", leader=group.leader)
        at = decode_context(call.feed.after).get(0, 0) if call.feed.after else len(log)
        if at < self.begins[call.group]:
            return FeedCompacted()
        upto = min(len(log), at + self.changes_per_reply)
        reported = [
            (
                encode_context({0: nth}),
                [encode_row(change) for change in changes if self._matters(call.feed, change.key)],
            )
            for nth, changes in enumerate(log[at:upto], at + 1)
        ]
        reported = [(position, rows) for position, rows in reported if rows]
        if call.feed.after and call.feed.wait_ms and not reported:
            self._parked.append((node, call))
            return None
        behind_ms = self.behind_ms if upto < len(log) else 0
        feed = pb.FeedReply(feed=encode_feed(reported), position=encode_context({0: upto}), behind_ms=behind_ms)
        return pb.Reply(feed=feed, receipt=pb.Receipt(mode="leader", group=call.group, node=node.name))

    @staticmethod
    def _matters(feed: pb.Feed, key: bytes) -> bool:
        return key == feed.prefix if feed.is_key else key.startswith(feed.prefix)


class ReplicaCluster(FakeCluster):
    """The same without a leader: each node serves its own records, in the order in which it received them."""

    def __init__(self) -> None:
        super().__init__(nodes=3, partitions=1)
        self.keyspaces["default"].mode = "leaderless"
        self.logs: dict[str, list[tuple[bytes, Versions]]] = {name: [] for name in self.nodes}
        self.starts = dict.fromkeys(self.nodes, 1)
        self._parked: list[tuple[FakeNode, pb.Call]] = []

    def learns(self, name: str, key: bytes, versions: Versions) -> None:
        """Store a record on one replica."""
        self.logs[name].append((key, versions))
        parked, self._parked = self._parked, []
        for node, call in parked:
            answer = self.serve(node, call)
            for link in node.links if isinstance(answer, pb.Reply) else ():
                answer.id = call.id
                link.push(pb.SessionReply(replies=[answer]))

    def restart(self, name: str) -> None:
        """Restart a replica, which loses its log."""
        self.kill(name)
        self.nodes[name].up = True
        self.starts[name] += 1
        self.logs[name] = []
        self._parked = [(node, call) for node, call in self._parked if node.name != name]

    def serve(self, node: FakeNode, call: pb.Call) -> Answer:
        if not call.HasField("feed"):
            return super().serve(node, call)
        source = call.feed.node or node.name  # any node forwards it
        log, history = self.logs[source], self.starts[source]
        at = decode_context(call.feed.after) if call.feed.after else {0: len(log), 1: history}
        if at.get(1) != history:
            return FeedCompacted()
        reported = [
            (encode_context({0: nth, 1: history}), [encode_row((key, encode(versions)))])
            for nth, (key, versions) in enumerate(log[at[0] :], at[0] + 1)
        ]
        if call.feed.after and call.feed.wait_ms and not reported:
            self._parked.append((node, call))
            return None
        feed = pb.FeedReply(feed=encode_feed(reported), position=encode_context({0: len(log), 1: history}))
        return pb.Reply(feed=feed, receipt=pb.Receipt(mode="leaderless", group=call.group, node=source))

"""Version tokens in the requests and replies of the service Kv: conditions, snapshot times and results."""

from dataclasses import dataclass

from kvstore.client.arguments.keys import WriteCondition
from kvstore.clocks.hybrid_clock import Timestamp, last_timestamp_at
from kvstore.clocks.versions import NOTHING_SEEN, CausalVersion, Version
from kvstore.core.errors import InvalidRequest, KvError, PreconditionFailed, WrongMode
from kvstore.core.ids import Millis, PartitionId, TimelineId
from kvstore.core.write_status import Status
from kvstore.data_model.commands import Condition, Result
from kvstore.data_model.refusals import ConditionFailed, grpc_write_error, refusal_of
from kvstore.partitioning.hashing import key_hash
from kvstore.partitioning.keyspaces import Keyspace
from kvstore.v1 import kv_pb2 as pb


@dataclass(frozen=True, slots=True)
class KeyspaceVersions:
    """Reads and writes the tokens of one keyspace, with its current partitions."""

    keyspace: Keyspace
    timeline: TimelineId
    """The id of the cluster's history. Tokens from before a restore or a recovery have another one, and are refused."""

    @property
    def is_causal(self) -> bool:
        """Whether any replica takes writes: in modes leaderless and multileader."""
        return self.keyspace.settings.mode != "leader"

    def partition_id_of(self, key: bytes) -> PartitionId:
        return self.keyspace.partitions[self.keyspace.partition_of(key)].id

    def version_id_of(self, key: bytes) -> PartitionId:
        """Return the partition that the versions of a key name in leader mode: the one from before all splits."""
        keyspace = self.keyspace
        if not keyspace.ancestors:
            return self.partition_id_of(key)
        return keyspace.ancestors[0].partition_id_of(keyspace.partition_of(key), len(keyspace.partitions))

    def is_older_than(self, context: str) -> bool:
        """Return whether a context may be from a split that this node has not applied. Raises InvalidRequest."""
        # Partition ids only grow, so a higher one was created after the partitions that this node knows.
        return bool(context) and self.is_causal and Version.parse(context).group > self.keyspace.partitions[-1].id

    def snapshot_timestamp(self, request: pb.GetRequest | pb.GetManyRequest | pb.ScanRequest) -> int:
        """Return the timestamp of a snapshot read; 0 for the latest values. Raises InvalidRequest or WrongTimeline."""
        match request.WhichOneof("as_of"):
            case "as_of_version":
                version = Version.parse(request.as_of_version)
                version.check(self.timeline)
                if not version.stamp:
                    raise InvalidRequest("as_of_version: the version of a key that was never written has no time")
                return version.stamp
            case "as_of_ms":
                return last_timestamp_at(Millis(request.as_of_ms))
        if request.level == pb.READ_LEVEL_SNAPSHOT:
            raise InvalidRequest("READ_LEVEL_SNAPSHOT requires as_of_version or as_of_ms")
        return 0

    def version(self, key: bytes, timestamp: int, context: bytes = NOTHING_SEEN) -> str:
        """Return the token of a version of a key."""
        if not self.is_causal:
            return str(Version(self.timeline, self.version_id_of(key), Timestamp(timestamp)))
        partition_id = self.partition_id_of(key)
        return str(CausalVersion(self.timeline, partition_id, Timestamp(timestamp), key_hash(key), context))

    def written(self, key: bytes, result: Result) -> str:
        """Return the token of the version that a command wrote, or "" if there was nothing to delete.

        Raises the error of a refused command.
        """
        match result.status:
            case Status.WRITTEN:
                return self.version(key, result.timestamp, result.context or NOTHING_SEEN)
            case Status.NOT_FOUND:
                return ""

        refusal = refusal_of(result)
        if isinstance(refusal, ConditionFailed):
            raise precondition_failed(key, self.version(key, refusal.timestamp) if refusal.timestamp else None)
        raise grpc_write_error(refusal, key)

    def write_condition(
        self, key: bytes, *, if_absent: bool = False, if_version: str | None = None, context: str = ""
    ) -> WriteCondition:
        """Return the condition of a write. `if_version` "" requires that the key does not exist; None is no condition.

        Raises InvalidRequest, WrongTimeline or WrongMode.
        """
        if_absent = if_absent or if_version == ""
        if if_absent + bool(if_version) + bool(context) > 1:
            raise InvalidRequest("if_absent, if_version and context exclude each other")
        if context:
            return WriteCondition(context=self.causal_version(key, context).context)
        if if_absent:
            return WriteCondition(Condition.ABSENT.value)
        if not if_version:
            return WriteCondition()
        version = Version.parse(if_version)
        version.check(self.timeline)
        version.check_group(self.version_id_of(key), key)
        return WriteCondition(Condition.TIMESTAMP.value, version.stamp)

    def causal_version(self, key: bytes, token: str) -> CausalVersion:
        """Parse a token, and check that it is of this key. Raises InvalidRequest, WrongTimeline or WrongMode."""
        if not self.is_causal:
            raise WrongMode(f"keyspace {self.keyspace.name!r} has a leader: use if_version, not context")
        version = Version.parse(token)
        if not isinstance(version, CausalVersion):
            raise InvalidRequest(f"{token} is a version of a keyspace with a leader; read the key again")
        version.check(self.timeline)
        version.check_key(key_hash(key), key)
        number = self.keyspace.partition_of(key)
        partitions = len(self.keyspace.partitions)
        # A token from before a split names the key's former partition, and is still valid.
        if all(version.group != each.partition_id_of(number, partitions) for each in self.keyspace.ancestors):
            version.check_group(self.partition_id_of(key), key)
        return version


def precondition_failed(key: bytes, version: str | None) -> KvError:
    state = f"its version is {version}" if version else "it does not exist"
    return PreconditionFailed(f"the condition does not hold: {state}; nothing was written", key=key, version=version)

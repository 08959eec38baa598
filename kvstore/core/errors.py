"""The error classes of kvstore. Each says whether the write may have happened anyway.

After a *definite* error the request did not happen and never will. After an indefinite one it may have happened:
`outcome` finds out (the term is that of maelstrom's `errors.edn`). `retryable` means that the same request may
succeed later or on another node. `code` is the error's name on the wire and never changes; `exit_code` is the exit
status of the command line.

    KvError
    ├── NotFound                        (also KeyError)
    ├── ConflictError                   unresolved siblings
    ├── PreconditionFailed              if_version / if_absent did not hold; `.current` is the current record
    ├── DuplicateValue                  another document has the value of a unique index; `.key` is its key
    ├── SiblingsExceeded                too many unresolved siblings for one more
    ├── TransactionError
    │   ├── TransactionConflict · TransactionTooLarge · TransactionExpired
    ├── LockHeld · LockLost             `db.lock(name, ttl)`
    ├── HistoryGone                     the requested history is not kept any more
    │   └── FeedCompacted               … the changes after the cursor of a watch
    ├── Unavailable                     (also ConnectionError)
    │   ├── QuorumUnreachable · QuorumNotMet · NoLeader · NotConnected · NotReady · MergeFunctionMissing · TlsError
    ├── DeadlineExceeded                (also TimeoutError)
    ├── OutcomeUnknown                  the write was in progress when leadership changed
    ├── ChangeIncomplete                a change of a keyspace, the members or rights has not reached its end
    ├── SplitCancelled                  a keyspace did not get more partitions, and is as it was
    ├── Overloaded                      `.retry_after_ms`
    ├── Unauthenticated · PermissionDenied
    ├── InvalidRequest                  (also ValueError)
    │   ├── KeyTooLarge · EmptyKey · ValueTooLarge · RequestTooLarge · ConsistencyNotSupported
    │   ├── UnknownKeyspace · KeyspaceExists · WrongMode · NotYetAvailable · WrongType · UnknownMergeFunction
    │   ├── KeyClaimed
    │   ├── NotANumber · NumberOutOfRange                      increments of decimal text, sums of vectors
    │   ├── WrongCluster · WrongTimeline · OperationExpired · OperationReused · MalformedFrame
    │   ├── DivergedLeader                                     an offline leader has writes that the cluster lost
    │   └── ForgottenLeader · ClonedLeader · OutsidePrefix     offline leaders: `kvstore.open(…, join=…)`
    ├── RequestFailed                   an unexpected exception in a node, before it changed anything
    ├── CodecError                      (also ValueError)
    ├── ConfigError                     (also ValueError)
    ├── StorageFull · Corruption · VersionSkew · ForeignData · ClockTooFarAhead
    ├── BackupError                     the files of a backup are missing, damaged, foreign or cannot be written
    │   └── MissingFile
    ├── NotLeader                       internal: the client sends the request to the leader
    ├── WrongPartition                  internal: the caller's ring is old
    ├── UnknownError                    the code of a newer node
    └── ClientClosed

The first line of a class's docstring is its default message.
"""

import re
from typing import Any, ClassVar, Final, Self


class KvError(Exception):
    """The base class of all errors; `maybe_applied` says whether the write may have happened."""

    definite: ClassVar[bool] = True
    retryable: ClassVar[bool] = False
    exit_code: ClassVar[int] = 1
    code: ClassVar[str] = "KvError"

    def __init__(self, message: str = "", **facts: Any) -> None:
        super().__init__(message or self.default_message(facts))
        self.facts = facts
        """Details beyond the message: plain values (str, int, bytes, None) that are sent with the error."""

    def __init_subclass__(cls, *, definite: bool, retryable: bool = False, exit_code: int = 1) -> None:
        cls.definite = definite
        cls.retryable = retryable
        cls.exit_code = exit_code
        cls.code = cls.__name__
        BY_CODE[cls.__name__] = cls

    @classmethod
    def default_message(cls, facts: dict[str, Any]) -> str:
        return (cls.__doc__ or cls.__name__).splitlines()[0]

    @property
    def maybe_applied(self) -> bool:
        """Whether the write may have happened, or may still happen."""
        return not self.definite

    @property
    def key(self) -> bytes | None:
        return self.facts.get("key")

    @property
    def node(self) -> str | None:
        return self.facts.get("node")

    def __str__(self) -> str:
        return str(self.args[0])


BY_CODE: dict[str, type[KvError]] = {}


def error_from_wire(code: str, message: str, facts: dict[str, Any]) -> KvError:
    """Create the error that a peer or server sent. An unknown code (of a newer node) becomes an indefinite
    UnknownError.
    """
    return BY_CODE.get(code, UnknownError)(message, **facts)


_NO_EFFECT: Final = re.compile(r"^nothing was \w+: |[;,] (and )?nothing was (written|sent|done|changed|deleted)\b.*")


def reason_of(error: KvError | str) -> str:
    """Return a message without its statement that nothing happened and the advice after that, for quotes in errors
    of which this is not true.

    >>> reason_of("the key is locked; nothing was written: run it again")
    'the key is locked'
    """
    return _NO_EFFECT.sub("", str(error))


class UnknownError(KvError, definite=False):
    """The server returned an error that this version does not know. The write may have happened."""


class NotFound(KvError, KeyError, definite=True, exit_code=3):
    """The key does not exist.

    Check the key and its keyspace. Where a key may be missing, use `get`, which returns a default instead.
    """


class ConflictError(KvError, definite=True, exit_code=4):
    """The key has unresolved siblings; nothing is lost and nothing was merged."""

    @property
    def record(self) -> Any:
        return self.facts.get("record")


class PreconditionFailed(KvError, definite=True, exit_code=4):
    """The key does not meet the condition; nothing was written."""

    @property
    def current(self) -> Any:
        """The current record (if the key is absent: `.current.exists` is False)."""
        return self.facts.get("current")


class DuplicateValue(KvError, definite=True, exit_code=4):
    """Another document has this value of a unique index; nothing was written."""


class SiblingsExceeded(KvError, definite=True, exit_code=4):
    """The key has too many unresolved siblings for one more; nothing was written. Put it with `replace=True`."""


class TransactionError(KvError, definite=True, exit_code=7):
    """The transaction failed; nothing of it was written."""


class TransactionConflict(TransactionError, definite=True, retryable=True, exit_code=7):
    """Another client changed data that the transaction uses; nothing was written. Run the whole transaction again."""

    @classmethod
    def of_split(cls) -> Self:
        """Return the conflict of a transaction whose checks or locks name partitions that a split has replaced."""
        return cls("a keyspace of the transaction was split meanwhile; nothing was written: run it again")


class TransactionTooLarge(TransactionError, definite=True, exit_code=2):
    """The transaction has more operations or bytes than allowed; nothing was written. Split it into several."""


class TransactionExpired(TransactionError, definite=True, exit_code=7):
    """The transaction took longer than allowed; nothing was written."""


class LockHeld(KvError, definite=True, retryable=True, exit_code=4):
    """Another client holds the lock and did not release it in time."""


class LockLost(KvError, definite=True, exit_code=4):
    """The lock expired before it was renewed or released: another client may hold it, or may have held it."""


class HistoryGone(KvError, definite=True, exit_code=3):
    """That history is not kept any more: read at a later time, or keep more (`history_versions`, `history_seconds`)."""


class FeedCompacted(HistoryGone, definite=True, exit_code=3):
    """Some changes since that cursor are not kept any more: watch again with a snapshot, without a cursor."""


class Unavailable(KvError, ConnectionError, definite=True, retryable=True, exit_code=5):
    """The partition is not available now; nothing was written. Try again later."""


class QuorumUnreachable(Unavailable, definite=True, retryable=True, exit_code=5):
    """Fewer replicas are up than the request needs; nothing was written."""

    @classmethod
    def default_message(cls, facts: dict[str, Any]) -> str:
        return f"{facts.get('needed')} replicas are needed, {_format_replicas(facts)} up; nothing was done"


class QuorumNotMet(Unavailable, definite=False, retryable=True, exit_code=5):
    """Fewer replicas answered than the request needs. The write may have happened.

    If the read before a write has failed, nothing was written, and `maybe_applied` is false.
    """

    def __init__(self, message: str = "", **facts: Any) -> None:
        super().__init__(message, **facts)
        if facts.get("unsent"):
            vars(self)["definite"] = True

    @classmethod
    def default_message(cls, facts: dict[str, Any]) -> str:
        effect = "nothing was written" if facts.get("unsent") else "a write may have happened"
        return f"{facts.get('needed')} replicas were needed, {_format_replicas(facts)} available; {effect}"


def _format_replicas(facts: dict[str, Any]) -> str:
    """Format `got` (a number) and `replicas` (their names), the details of errors about quorums."""
    got = facts.get("got")
    names = facts.get("replicas") or "none"
    return f"{got} ({names}) {'is' if got == 1 else 'are'}"


class NoLeader(Unavailable, definite=True, retryable=True, exit_code=5):
    """The partition has no leader at the moment; nothing was written. The replicas elect one by themselves."""


class NotReady(Unavailable, definite=True, retryable=True, exit_code=5):
    """The node is starting or stopping and accepts no requests; nothing was written."""


class MergeFunctionMissing(Unavailable, definite=True, retryable=True, exit_code=5):
    """The node does not have the merge function of this keyspace; nothing was written. Other nodes may have it."""


class NotConnected(Unavailable, definite=True, retryable=True, exit_code=8):
    """No node of the cluster could be reached; nothing was sent."""


class TlsError(Unavailable, definite=True, exit_code=8):
    """A certificate was refused, or only one side uses TLS; nothing was sent."""


class DeadlineExceeded(KvError, TimeoutError, definite=False, retryable=True, exit_code=6):
    """No answer within the deadline. A write may have happened; check with `outcome(operation)`.

    If the client has held the call back because of an overload, nothing was written, and `maybe_applied` is false.
    """

    def __init__(self, message: str = "", **facts: Any) -> None:
        super().__init__(message, **facts)
        if facts.get("unsent"):
            vars(self)["definite"] = True


class OutcomeUnknown(KvError, definite=False, retryable=True, exit_code=6):
    """Leadership or the connection was lost during the write. Check with `outcome(operation)` whether it happened."""


class ChangeIncomplete(KvError, definite=False, exit_code=5):
    """A change of the cluster has not reached its end. The steps so far remain, and are safe."""


class SplitCancelled(KvError, definite=True, exit_code=5):
    """The split of a keyspace was cancelled before its switch; nothing was changed."""


class Overloaded(KvError, definite=True, retryable=True, exit_code=5):
    """The node is too busy, or the user is at a limit; nothing was written. Try again after `retry_after_ms`."""

    @property
    def retry_after_ms(self) -> int:
        return int(self.facts.get("retry_after_ms", 100))


class Unauthenticated(KvError, definite=True, exit_code=10):
    """The credentials are missing or wrong; nothing was done. Give a user and a password, a token or a certificate."""


class PermissionDenied(KvError, definite=True, exit_code=10):
    """The user does not have the right for this request; nothing was done. An administrator can grant it."""


class InvalidRequest(KvError, ValueError, definite=True, exit_code=2):
    """The request is invalid; nothing was written."""


class EmptyKey(InvalidRequest, definite=True, exit_code=2):
    """The key is empty; a key has at least one byte."""


class KeyTooLarge(InvalidRequest, definite=True, exit_code=2):
    """The key is longer than the limit."""

    @classmethod
    def default_message(cls, facts: dict[str, Any]) -> str:
        return f"the key has {facts.get('size')} bytes, at most {facts.get('limit')} are allowed: shorten or hash it"


class ValueTooLarge(InvalidRequest, definite=True, exit_code=2):
    """The value is longer than the keyspace's limit."""

    @classmethod
    def default_message(cls, facts: dict[str, Any]) -> str:
        return (
            f"the value has {facts.get('size')} bytes, this keyspace allows {facts.get('limit')}: "
            "split it, or raise the value_bytes_max of the keyspace"
        )


class RequestTooLarge(InvalidRequest, definite=True, exit_code=2):
    """The request is larger than the limit: send fewer operations at once."""


class ConsistencyNotSupported(InvalidRequest, definite=True, exit_code=2):
    """This keyspace's mode does not support that consistency level."""


class UnknownKeyspace(InvalidRequest, definite=True, exit_code=2):
    """There is no such keyspace."""


class KeyspaceExists(InvalidRequest, definite=True, exit_code=2):
    """A keyspace of that name exists already."""


class WrongMode(InvalidRequest, definite=True, exit_code=2):
    """This keyspace's replication mode cannot do that."""


class NotYetAvailable(InvalidRequest, definite=True, exit_code=2):
    """That feature needs a newer node or client, or a higher format level."""


class WrongType(InvalidRequest, definite=True, exit_code=2):
    """The key holds a value of another type than the request expects; nothing was written."""


class KeyClaimed(InvalidRequest, definite=True, exit_code=2):
    """The key belongs to a collection of documents or a queue; nothing was written. Use the calls of that owner."""


class NotANumber(InvalidRequest, definite=True, exit_code=2):
    """The value or the amount of an increment is not a decimal number of its kind; nothing was written."""


class NumberOutOfRange(InvalidRequest, definite=True, exit_code=2):
    """The sum would leave 64 bits, or be infinite; nothing was written."""


class UnknownMergeFunction(InvalidRequest, definite=True, exit_code=2):
    """The node has no merge function of that name and version; no keyspace was created."""


class WrongCluster(InvalidRequest, definite=True, exit_code=2):
    """The client or node belongs to another cluster; check the addresses."""


class WrongTimeline(InvalidRequest, definite=True, exit_code=2):
    """The cluster was restored since the client or version token was made: create a new client, read keys again."""


class ForgottenLeader(InvalidRequest, definite=True, exit_code=2):
    """The cluster has removed this offline leader (`cluster forget`); its own data is unchanged."""


class ClonedLeader(InvalidRequest, definite=True, exit_code=2):
    """Two copies of one offline leader exist, and the cluster accepts the other one; the data of this one is
    unchanged.
    """


class DivergedLeader(InvalidRequest, definite=True, exit_code=2):
    """This offline leader has writes that its cluster has lost, and cannot send them; its own data is unchanged."""


class OutsidePrefix(InvalidRequest, definite=True, exit_code=2):
    """This offline leader stores only the keys with its prefix; nothing was done."""


class OperationExpired(InvalidRequest, definite=False, exit_code=2):
    """The operation id is older than the outcomes that the store keeps; the first try may have happened."""


class OperationReused(InvalidRequest, definite=True, exit_code=2):
    """The operation id belongs to a write with other content; nothing was written. Give each write a new sequence."""


class MalformedFrame(InvalidRequest, definite=True, exit_code=2):
    """The bytes are not a message of this protocol."""


class RequestFailed(KvError, definite=True):
    """The node met an unexpected error in this request; nothing was done. A retry would fail in the same way."""


class CodecError(KvError, ValueError, definite=True):
    """The value could not be encoded or decoded by the codec in use."""


class ConfigError(KvError, ValueError, definite=True, exit_code=2):
    """The configuration is wrong; the message names file, key and expected form."""


class StorageFull(KvError, definite=True, retryable=True, exit_code=5):
    """A disk, a map limit or a quota is full; nothing was written. Deletes still work."""

    @property
    def quota_of(self) -> str:
        """The name of the keyspace whose quota has refused the write; empty for a full disk."""
        return str(self.facts.get("keyspace", ""))


class Corruption(KvError, definite=True, retryable=True):
    """A stored record failed its checksum; it was not returned. Another replica may have it."""

    @classmethod
    def of_lost_key(cls, key: bytes) -> Self:
        """Return the error for a key that only a delete without a context can make usable again."""
        return cls("the row of this key is damaged, and no replica has a copy: delete the key", key=key, is_lost=1)


class VersionSkew(KvError, definite=True):
    """The data or the message was written by a version of kvstore that this one cannot read, usually a newer one."""

    @classmethod
    def of_entry(cls, problem: Exception) -> Self:
        """Create the error for a log entry that is undamaged but cannot be decoded."""
        return cls(
            f"a log entry has a format that this version of kvstore does not know ({problem}): start the version that "
            "wrote it, or export the data there and import it here"
        )


class ForeignData(KvError, definite=True):
    """The data directory belongs to another node or cluster."""


class BackupError(KvError, definite=True):
    """The backup cannot be written or read; the message names the file and the cause."""


class MissingFile(BackupError, definite=True):
    """A file of a backup does not exist."""


class ClockTooFarAhead(KvError, definite=True, retryable=True):
    """A timestamp is too far in the future: a node's clock is wrong."""

    @classmethod
    def default_message(cls, facts: dict[str, Any]) -> str:
        return (
            f"a timestamp lies {facts.get('ahead_ms')} ms in our future, "
            f"at most {facts.get('ahead_ms_max')} are allowed: "
            "check the clocks of the nodes"
        )


class NotLeader(KvError, definite=True, retryable=True, exit_code=5):
    """This node does not lead the partition; nothing was written. `leader` names the node that does, if known."""

    @property
    def leader(self) -> str | None:
        return self.facts.get("leader")


class WrongPartition(KvError, definite=True, retryable=True):
    """The key does not belong to the partition it was sent to: the sender's ring is old."""

    @classmethod
    def of_split(cls) -> Self:
        """Return the refusal of a request for a partition that a split has replaced."""
        return cls("the keyspace was split, and its keys are in new partitions", split=True)

    @classmethod
    def of_waiting_keys(cls, why: str, must_wait: list[bool]) -> Self:
        """Return the refusal of a call in which some keys must wait (`Write.divisible` in `kv.proto`)."""
        bits = sum(1 << position for position, waits in enumerate(must_wait) if waits)
        locked = bits.to_bytes((len(must_wait) + 7) // 8, "little")
        return cls(f"{why}; nothing was done: send those separately", locked=locked)


class ClientClosed(KvError, definite=True):
    """The client was closed; nothing was sent."""

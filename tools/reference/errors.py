"""The page "Errors", from the error classes and the remedies that the command line prints."""

from collections.abc import Iterator

from kvstore.cli.error_messages import remedy_for
from kvstore.core.errors import BY_CODE, KvError
from tools.reference.markdown import inline

INTRODUCTION = """\
Look an error up here by its name, which is the same in Python (`kvstore.errors`), in the `code` of an HTTP error and in
the output of `kvstore -v`. All errors derive from `KvError`.

After a failed write, first check whether it **may have happened** (`error.maybe_applied`). If so,
[look up its outcome](../guides/python.md#errors-and-retries) before you send it again. If an error is **retryable**
(`error.retryable`), the same request can succeed later.

The remedies are those that the command line prints. In Python, an option such as `--if-absent` is the keyword argument
`if_absent=True`."""
GUIDES = {
    "concepts/conflicts.md#overwrite-a-value": ["SiblingsExceeded"],
    "concepts/conflicts.md#resolve-siblings": ["ConflictError"],
    "concepts/consistency.md#history-and-snapshots": ["HistoryGone"],
    "concepts/consistency.md#levels": ["ConsistencyNotSupported"],
    "concepts/crdts.md#merge-functions": ["MergeFunctionMissing", "UnknownMergeFunction"],
    "concepts/leader.md#failover": ["NotLeader"],
    "concepts/modes.md": ["KeyspaceExists", "UnknownKeyspace"],
    "concepts/partitioning.md#from-a-partition-to-its-nodes": ["WrongPartition"],
    "guides/coordination.md#locks": ["LockHeld"],
    "guides/coordination.md#renewal-and-loss": ["LockLost"],
    "guides/documents.md#how-values-compare": ["DuplicateValue"],
    "guides/edits.md": ["NotANumber", "NumberOutOfRange"],
    "guides/documents.md#stored-keys": ["KeyClaimed"],
    "guides/edits.md#hashes-and-sets": ["WrongType"],
    "guides/grpc.md#what-a-client-must-do": ["OperationReused"],
    "guides/offline.md": ["OutsidePrefix"],
    "guides/offline.md#leaders-that-do-not-come-back": ["ClonedLeader", "ForgottenLeader"],
    "guides/offline.md#when-sync-fails": ["DivergedLeader"],
    "guides/python.md#connecting": ["ClientClosed", "NotConnected", "WrongCluster"],
    "guides/python.md#errors-and-retries": ["DeadlineExceeded", "OperationExpired", "OutcomeUnknown"],
    "guides/python.md#reading-and-writing": ["NotFound", "PreconditionFailed"],
    "guides/python.md#typed-values": ["CodecError"],
    "guides/transactions.md#functions-that-call-each-other": ["TransactionError"],
    "guides/transactions.md#strategies-and-levels": ["TransactionConflict"],
    "guides/watch.md#how-long-a-cursor-is-valid": ["FeedCompacted"],
    "internals/formats.md#wire": ["MalformedFrame"],
    "operate/backup.md#when-something-fails": ["BackupError", "MissingFile"],
    "operate/capacity.md#expensive-workloads": ["Overloaded"],
    "operate/grow.md#following-and-cancelling": ["SplitCancelled"],
    "operate/monitor.md#probes": ["NotReady"],
    "operate/recover.md#a-lost-majority": ["WrongTimeline"],
    "operate/security.md#logging-in": ["Unauthenticated"],
    "operate/tls.md#errors": ["TlsError"],
    "operate/troubleshooting.md#a-change-is-incomplete": ["ChangeIncomplete"],
    "operate/troubleshooting.md#a-clock-is-wrong": ["ClockTooFarAhead"],
    "operate/troubleshooting.md#a-disk-is-full": ["StorageFull"],
    "operate/troubleshooting.md#a-node-does-not-start": ["ForeignData"],
    "operate/troubleshooting.md#a-row-is-damaged": ["Corruption"],
    "operate/troubleshooting.md#requests-fail-or-time-out": [
        "NoLeader",
        "QuorumNotMet",
        "QuorumUnreachable",
        "RequestFailed",
        "Unavailable",
    ],
    "operate/upgrade.md": ["UnknownError", "VersionSkew"],
    "operate/upgrade.md#keep-the-way-back": ["NotYetAvailable"],
    "reference/features.md": ["WrongMode"],
    "reference/limits.md#sizes": [
        "EmptyKey",
        "KeyTooLarge",
        "RequestTooLarge",
        "TransactionExpired",
        "TransactionTooLarge",
        "ValueTooLarge",
    ],
    "reference/python.md": ["InvalidRequest"],
    "reference/rights.md": ["PermissionDenied"],
    "reference/settings.md": ["ConfigError"],
}
"""Where the manual explains each error. A subclass has its own entry, because it has other causes than its parent."""


def blocks() -> Iterator[str]:
    yield "# Errors"
    yield INTRODUCTION
    for name, kind in sorted(BY_CODE.items()):
        if kind.__module__ == KvError.__module__:
            yield f"## {name}"
            yield inline(kind.__doc__) + _link(kind)
            yield "\n".join(f"- {fact}" for fact in _facts(kind))


def _link(kind: type[KvError]) -> str:
    (page,) = (page for page, names in GUIDES.items() if kind.__name__ in names)
    return f" [Read more](../{page})."


def _facts(kind: type[KvError]) -> Iterator[str]:
    if remedy := remedy_for(kind()):
        yield f"Remedy: {inline(remedy)}"
    happened = "no" if kind.definite else "**yes**"
    yield f"May have happened: {happened}. Retryable: {'yes' if kind.retryable else 'no'}."
    bases = " and ".join(f"`{base.__name__}`" for base in kind.__bases__)
    yield f"Derives from {bases}. Exit status: {kind.exit_code}."

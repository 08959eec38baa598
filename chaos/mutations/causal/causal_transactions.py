"""Rules of causal transactions in multileader mode."""

from chaos.mutations.patching import Break, Rule, combine, do_nothing, replace_with, return_false, return_true
from kvstore.client.routes.session_state import SessionTracker
from kvstore.client.rpc.connection_pool import ConnectionPool
from kvstore.client.transactions import causal
from kvstore.client.transactions.causal import CausalAttempt
from kvstore.client.transactions.causal_requests import CommitsCall
from kvstore.clocks.encoding import decode, encode_context
from kvstore.node.causal import reader_view
from kvstore.node.requests import validation
from kvstore.node.requests.redirects import Redirects
from kvstore.replication.multileader import transactions
from kvstore.transactions.causal_commits import CausalCommits


def _context_of(record: bytes | None) -> bytes:
    return encode_context(decode(record).context if record else {})


def _rule(name: str, description: str, *breaks: Break) -> Rule:
    return Rule(name, description, combine(*breaks), mode="multileader")


RULES = (
    _rule(
        "causal-reads-confirm",
        "Each read of a causal transaction confirms the earlier ones.",
        replace_with(CausalAttempt, "_confirm", do_nothing),
    ),
    _rule(
        "causal-commits-check",
        "A leader refuses a causal transaction if a key that it has read has changed.",
        replace_with(transactions, "_first_changed", do_nothing),
    ),
    _rule(
        "digests-cover-siblings",
        "The check of a key covers its values, and not only its context.",
        *(replace_with(module, "record_digest", _context_of) for module in (causal, reader_view, transactions)),
    ),
    _rule(
        "causal-keeps-its-past",
        "The transactions of a session run only at leaders that have its past.",
        replace_with(SessionTracker, "on_receipt", do_nothing),
    ),
    _rule(
        "causal-at-first-leader",
        "In a healthy cluster, one leader commits all transactions of a partition.",
        replace_with(ConnectionPool, "_find_first_leader", ConnectionPool._find_best),
        replace_with(Redirects, "forward_to_first_leader", return_false),
    ),
    _rule(
        "causal-commits-once",
        "A causal commit that may have run is not sent again.",
        replace_with(CommitsCall, "is_unretriable", False),
    ),
    _rule(
        "causal-refuses-lww",
        "A keyspace in which the last writer wins has no causal transactions.",
        *(replace_with(module, "check_causal_keyspace", do_nothing) for module in (causal, validation)),
    ),
    _rule(
        "causal-needs-one-tag",
        "With hash tags, the keys of a causal transaction have the same one.",
        replace_with(causal, "_stay_together", return_true),
    ),
    _rule(
        "causal-checks-need-read",
        "The checks of a causal commit need the right to read their keys.",
        replace_with(CausalCommits, "checked_keys", property(lambda batch: [])),
    ),
)

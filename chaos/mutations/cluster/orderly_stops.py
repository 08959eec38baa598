"""Rules by which a node stops without leaving calls in doubt."""

from chaos.mutations.patching import Rule, combine, do_nothing, replace_with
from kvstore.client.rpc import dispatcher
from kvstore.node.requests.forwards import Forwards
from kvstore.server.sessions.session import ServerSession
from kvstore.testing.sim_transport import SimSession

RULES = (
    Rule(
        "sessions-are-dismissed",
        "A node that stops tells each session which calls it has accepted.",
        combine(replace_with(ServerSession, "dismiss", do_nothing), replace_with(SimSession, "dismiss", do_nothing)),
        mode="leaderless",
    ),
    Rule(
        "accepted-calls-stay-in-doubt",
        "After a dismissal, a client repeats an addition only if the node has not accepted it.",
        replace_with(dispatcher, "last_call_of", lambda error: 0),
        mode="leaderless",
    ),
    Rule(
        "stops-are-announced",
        "A node that stops asks its peers to forward requests to other replicas.",
        replace_with(Forwards, "announce_stop", do_nothing),
        mode="leaderless",
    ),
)

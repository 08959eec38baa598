"""Delivers each answer to the sender of its request: a client, a peer, or a transaction coordinator of this node.

During a step, components add answers to `out.effects.replies`, each with the id of its request. At its end the node
calls `deliver`, which leaves only the answers for clients there. A request may be answered twice, as by its deadline
and by its result; only the first answer counts.
"""

from kvstore.node.leader.transactions.transaction_coordinator import TransactionCoordinators
from kvstore.node.peers.forwards import Forwards
from kvstore.node.requests.request_queue import RequestQueue
from kvstore.node.step.open_requests import OpenRequests
from kvstore.node.step.output import StepOutput
from kvstore.node.step.request_ids import is_client_request
from kvstore.node.step.requests import Answer, Failure, Found, PageFound


class Answers:
    """Closes each request with its first answer."""

    def __init__(
        self,
        open_requests: OpenRequests,
        queue: RequestQueue,
        forwards: Forwards,
        transaction_coordinators: TransactionCoordinators,
    ) -> None:
        self._open_requests = open_requests
        self._queue = queue
        self._forwards = forwards
        self._transaction_coordinators = transaction_coordinators

    def deliver(self, out: StepOutput) -> None:
        """Pass the answers for coordinators and peers on, and leave those for clients in `out`."""
        while out.late_reads:
            self._queue.add_wait(*out.late_reads.pop())

        for_clients: list[tuple[int, Answer]] = []
        for request_id, answer in out.effects.replies:
            if not self._open_requests.close(request_id):
                continue  # it was answered before
            if type(answer) is Found or type(answer) is PageFound:
                self._queue.read_costs.on_answer(answer)
            if self._queue.long_waits:
                answer = self._queue.with_wait(request_id, answer)

            # Any other request id belongs to a coordinator of this node or, if none accepts the answer, to a peer.
            if is_client_request(request_id):
                for_clients.append((request_id, answer))
            elif not self._transaction_coordinators.accept_answer(request_id, answer):
                self._forwards.answer_peer(out, request_id, answer)

        out.effects.replies = for_clients + out.refusals

    def refuse(self, out: StepOutput, request_id: int, failure: Failure) -> None:
        """Answer a request that was not admitted, and so was never open."""
        if is_client_request(request_id):
            out.refusals.append((request_id, failure))
        else:
            self._forwards.answer_peer(out, request_id, failure)

    def deliver_to_coordinators(self, out: StepOutput) -> None:
        """Give the coordinators their answers early, so that their next writes share the log entries of this step.

        Those writes may be answered at once, so this repeats until the number of answers stays the same.
        """
        while True:
            replies = out.effects.replies
            out.effects.replies = []
            for request_id, answer in replies:
                if self._transaction_coordinators.accept_answer(request_id, answer):
                    self._open_requests.close(request_id)
                else:
                    out.effects.replies.append((request_id, answer))

            self._transaction_coordinators.step(out)
            if len(out.effects.replies) == len(replies):
                return

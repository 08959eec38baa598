"""Runs the golden scripts of multileader replication: their commands, and the messages and records that result.

    leaders 3 [topology=…]         connected leaders n1 … n3, and settings
    write n1 KEY=VALUE [seen]      a client of n1; `seen`: with the context of the record there
    delete n1 KEY
    read n1 KEY
    sync n1                        sync its disk, and send the messages that waited for that
    deliver [n1] n2                deliver the messages in flight to n2 (from n1)
    lose n2                        drop them
    wait 200                       this number of milliseconds passes
    settle 1000                    the same, and all messages are delivered
    cut n1, heal, crash n1, start n1, wipe n1, flush n1
    show                           the records of all leaders

Actors, which are random numbers, are shown by the name of their leader.
"""

from kvstore.clocks.causality import Context
from kvstore.clocks.encoding import decode_context
from kvstore.core.ids import NodeId
from kvstore.replication.events import TimePassed
from kvstore.replication.multileader.change_sets import decode_change_set
from kvstore.replication.multileader.effects import Answer, ReadDone, Refused, WriteDone
from kvstore.replication.multileader.messages import Applied, Commits, FetchState, Message, StateFetched, Truncated
from tests.support.multileader.cluster import MultileaderCluster


class ScriptRunner:
    """See `tests.support.golden`."""

    def __init__(self) -> None:
        self.cluster = MultileaderCluster()
        self.names: dict[int, str] = {}

    def remedy(self, command: str) -> list[str]:
        verb, *words = command.split()
        on_wire, answers = list(self.cluster.in_flight), set(self.cluster.answers)
        output: list[str] = getattr(self, f"do_{verb}")(*words) or []
        before = {id(each) for each in on_wire}
        output += [self.format_message(*each) for each in self.cluster.in_flight if id(each) not in before]
        output += [
            self.answered(self.cluster.answers[request_id])
            for request_id in sorted(set(self.cluster.answers) - answers)
        ]
        return output

    # ── verbs ──

    def do_leaders(self, count: str, *settings: str) -> None:
        pairs = [word.partition("=") for word in settings]
        chosen = {name: int(value) if value.isdecimal() else value for name, _, value in pairs}
        self.cluster = MultileaderCluster(int(count), **chosen)
        self.cluster.run(1_000)

    def do_write(self, at: str, pair: str, seen: str = "") -> None:
        key, _, value = pair.partition("=")
        context = self.cluster.tables[NodeId(at)].known(key.encode()).context if seen else None
        self.cluster.write(NodeId(at), key.encode(), value.encode(), context)

    def do_delete(self, at: str, key: str) -> None:
        self.cluster.write(NodeId(at), key.encode(), None)

    def do_read(self, at: str, key: str) -> None:
        self.cluster.read(NodeId(at), key.encode())

    def do_sync(self, at: str) -> None:
        self.cluster.sync(NodeId(at))

    def do_deliver(self, *names: str) -> None:
        sender, to = ("", *names)[-2:]
        arriving = [each for each in self.cluster.in_flight if each[1] == to and sender in ("", each[0])]
        for each in arriving:
            self.cluster.deliver(self.cluster.in_flight.index(each))

    def do_lose(self, to: str) -> None:
        self.cluster.in_flight = [each for each in self.cluster.in_flight if each[1] != to]

    def do_wait(self, ms: str) -> None:
        self.cluster.now += int(ms)
        for name in list(self.cluster.replicas):
            self.cluster.handle_event(name, TimePassed())

    def do_settle(self, ms: str) -> None:
        self.cluster.run(int(ms))

    def do_cut(self, *names: str) -> None:
        self.cluster.cut_off(*map(NodeId, names))

    def do_heal(self) -> None:
        self.cluster.heal()

    def do_crash(self, name: str) -> None:
        self.cluster.crash(NodeId(name))

    def do_wipe(self, name: str) -> None:
        self.cluster.wipe(NodeId(name))

    def do_start(self, name: str) -> None:
        self.cluster.start(NodeId(name))

    def do_flush(self, name: str) -> list[str]:
        self.cluster.flush(NodeId(name))
        disk = self.cluster.disks[NodeId(name)]
        return [f"{name} log {disk.begins} to {disk.last}"]

    def do_show(self) -> list[str]:
        output = []
        for name, replica in self.cluster.replicas.items():
            rows = {key: self.cluster.tables[name].known(key).values for key in sorted(self.cluster.tables[name].rows)}
            known = " ".join(f"{key.decode()}={'|'.join(map(bytes.decode, values))}" for key, values in rows.items())
            waiting = f", {len(replica.inbox.causal_buffer)} waiting" if len(replica.inbox.causal_buffer) else ""
            output.append(f"{name} applied {self.vector(replica.state.vector)}{waiting}: {known or 'nothing'}")
        return output

    # ── words ──

    def vector(self, vector: Context) -> str:
        for name, replica in self.cluster.replicas.items():
            self.names.setdefault(replica.state.actor, name)
        return "[" + " ".join(sorted(f"{self.names.get(actor, '?')}:{last}" for actor, last in vector.items())) + "]"

    def format_message(self, sender: str, to: str, message: Message) -> str:
        return f"{sender} → {to} {type(message).__name__} {self.content(message)}".rstrip()

    def content(self, message: Message) -> str:
        match message:
            case Commits(change_sets=change_sets):
                found = [decode_change_set(data) for data in change_sets]
                return ", ".join(
                    f"{self.vector({each.origin: each.last})} needs {self.vector(each.needs)}" for each in found
                )
            case Applied(vector=vector, wants_reply=wants_reply, catching_up=catching_up):
                return f"{self.vector(decode_context(vector))}{' and you?' * wants_reply}{' catching up' * catching_up}"
            case Truncated(vector=vector):
                return self.vector(decode_context(vector))
            case FetchState(start=start):
                return f"from {start.decode()!r}"
            case StateFetched(records=records, vector=vector, upto=upto):
                more = f" up to {upto.decode()!r}" if upto else ""
                return f"{len(records)} keys{more} {self.vector(decode_context(vector))}"

    @staticmethod
    def answered(answer: Answer) -> str:
        match answer:
            case WriteDone(on_disk=on_disk, siblings=siblings):
                return f"client: written on {on_disk}, siblings {siblings}"
            case ReadDone(records=records):
                return f"client: found {len(records[0])} bytes" if records[0] else "client: found nothing"
            case Refused(error=error):
                return f"client: {type(error).__name__}: {error}"
        return "client: a page"

"""The stage for golden scripts of leaders: words go in, and what they say to each other and know comes out.

    leaders 3 [topology=…]         n1 … n3, who have said hello to each other, and settings
    write n1 KEY=VALUE [seen]      a client of n1; `seen`: it replaces what is known there
    delete n1 KEY
    read n1 KEY
    sync n1                        its disk has everything; what was promised leaves
    deliver [n1] n2                everything under way to n2 (from n1) arrives
    lose n2                        … or is lost
    wait 200                       so many milliseconds pass
    settle 1000                    the same, and all that is under way arrives
    cut n1, heal, crash n1, start n1, wipe n1, flush n1
    show                           what everybody knows

Actors, who are random numbers, are shown by the name of their leader.
"""

from kvstore.core.causality import Context, decode_context
from kvstore.core.ids import NodeId
from kvstore.replication.events import TimePassed
from kvstore.replication.multileader.change_sets import decode_commit
from kvstore.replication.multileader.effects import (
    Answer,
    ReadDone,
    Refused,
    WriteDone,
)
from kvstore.replication.multileader.messages import Applied, Commits, FetchState, Message, StateFetched, Truncated
from tests.replication.multileader.cluster import Lab


class Stage:
    """See `tests.golden`."""

    def __init__(self) -> None:
        self.lab = Lab()
        self.names: dict[int, str] = {}

    def remedy(self, command: str) -> list[str]:
        verb, *words = command.split()
        on_wire, answers = list(self.lab.wire), set(self.lab.answers)
        said: list[str] = getattr(self, f"do_{verb}")(*words) or []
        before = {id(each) for each in on_wire}
        said += [self.told(*each) for each in self.lab.wire if id(each) not in before]
        said += [self.answered(self.lab.answers[handle]) for handle in sorted(set(self.lab.answers) - answers)]
        return said

    # ── verbs ──

    def do_leaders(self, count: str, *settings: str) -> None:
        pairs = [word.partition("=") for word in settings]
        chosen = {name: int(value) if value.isdecimal() else value for name, _, value in pairs}
        self.lab = Lab(int(count), **chosen)
        self.lab.run(1_000)

    def do_write(self, at: str, pair: str, seen: str = "") -> None:
        key, _, value = pair.partition("=")
        context = self.lab.tables[NodeId(at)].known(key.encode()).context if seen else None
        self.lab.write(NodeId(at), key.encode(), value.encode(), context)

    def do_delete(self, at: str, key: str) -> None:
        self.lab.write(NodeId(at), key.encode(), None)

    def do_read(self, at: str, key: str) -> None:
        self.lab.read(NodeId(at), key.encode())

    def do_sync(self, at: str) -> None:
        self.lab.sync(NodeId(at))

    def do_deliver(self, *names: str) -> None:
        sender, to = ("", *names)[-2:]
        arriving = [each for each in self.lab.wire if each[1] == to and sender in ("", each[0])]
        for each in arriving:
            self.lab.deliver(self.lab.wire.index(each))

    def do_lose(self, to: str) -> None:
        self.lab.wire = [each for each in self.lab.wire if each[1] != to]

    def do_wait(self, ms: str) -> None:
        self.lab.now += int(ms)
        for name in list(self.lab.replicas):
            self.lab.hear(name, TimePassed())

    def do_settle(self, ms: str) -> None:
        self.lab.run(int(ms))

    def do_cut(self, *names: str) -> None:
        self.lab.cut_off(*map(NodeId, names))

    def do_heal(self) -> None:
        self.lab.heal()

    def do_crash(self, name: str) -> None:
        self.lab.crash(NodeId(name))

    def do_wipe(self, name: str) -> None:
        self.lab.wipe(NodeId(name))

    def do_start(self, name: str) -> None:
        self.lab.start(NodeId(name))

    def do_flush(self, name: str) -> list[str]:
        self.lab.flush(NodeId(name))
        disk = self.lab.disks[NodeId(name)]
        return [f"{name} log {disk.begins} to {disk.last}"]

    def do_show(self) -> list[str]:
        said = []
        for name, replica in self.lab.replicas.items():
            rows = {key: self.lab.tables[name].known(key).values for key in sorted(self.lab.tables[name].rows)}
            known = " ".join(f"{key.decode()}={'|'.join(map(bytes.decode, values))}" for key, values in rows.items())
            waiting = f", {len(replica.causal_buffer)} waiting" if len(replica.causal_buffer) else ""
            said.append(f"{name} applied {self.vector(replica.vector)}{waiting}: {known or 'nothing'}")
        return said

    # ── words ──

    def vector(self, vector: Context) -> str:
        for name, replica in self.lab.replicas.items():
            self.names.setdefault(replica.actor, name)
        return "[" + " ".join(sorted(f"{self.names.get(actor, '?')}:{last}" for actor, last in vector.items())) + "]"

    def told(self, sender: str, to: str, message: Message) -> str:
        return f"{sender} → {to} {type(message).__name__} {self.content(message)}".rstrip()

    def content(self, message: Message) -> str:
        match message:
            case Commits(commits=commits):
                found = [decode_commit(data) for data in commits]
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

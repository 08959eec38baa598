"""Simulated nodes whose values are not in memory: loads take virtual time, and reads without a load are counted.

A commit reads the rows of the ranges that it deletes, as LMDB's engine does, and takes as long as their load would.
"""

from collections import Counter

from kvstore.node.step.effects import TimePassed
from kvstore.sim.disk import Disk
from kvstore.sim.machine import Machine
from kvstore.storage.keys import HISTORY, VALUE
from kvstore.storage.prefetch import Keys, Load, Prefetcher


class ColdDisk(Prefetcher):
    def __init__(self, machine, delay_us):
        super().__init__()
        self.is_cold = True
        self.machine = machine
        self.delay_us = delay_us
        self.evicted = set()
        self.faults = Counter()
        """Evicted rows that were read without a load, by the number of the step."""
        self.commit_faults = 0
        """Evicted rows that commits have read."""

    def evict(self, tables=(VALUE, HISTORY)):
        scan = self.machine.disk.engine.scan
        self.evicted = {key for table in tables for key, _ in scan(table, table + b"\xff")}

    def load(self, rows, *, is_background=False):
        rows = list(rows)
        if not rows:
            return None
        missing = self.evicted.intersection(key for each in rows for key in self._keys_of(each))
        load = Load()
        self.machine._scheduler.after(self.delay_us(len(missing)), self._end, load, missing, self.machine.node)
        return load

    def _end(self, load, missing, node):
        self.evicted -= missing
        load.is_done = True
        if self.machine.node is node:
            self.machine._enqueue(TimePassed())

    def _keys_of(self, rows):
        if isinstance(rows, bytes):
            yield rows
        elif isinstance(rows, Keys):
            for each in rows.to_rows(rows.keys):
                yield from self._keys_of(each)
        else:
            yield from self._keys_of_span(rows)

    def _keys_of_span(self, span):
        size = 0
        count = 0
        for key, row in self.machine.disk.engine.scan(span.start, span.end):
            yield key
            if size >= span.bytes_max or count >= span.rows_max or not self.evicted:
                return
            others = list(span.refers_to(key, row)) if span.refers_to else []
            for other in others:
                yield from self._keys_of(other)
            size += len(key) + len(row)
            count += len(others) or 1

    def on_read(self, key):
        if key in self.evicted:
            self.evicted.remove(key)
            self.faults[self.machine.steps] += 1

    def on_commit(self, batches):
        """Return how long a commit waits for the rows that it deletes."""
        scan = self.machine.disk.engine.scan
        ranges = [(start, end) for batch in batches for start, _, end in batch.operations if end is not None]
        missing = self.evicted and self.evicted.intersection(key for bounds in ranges for key, _ in scan(*bounds))
        if not missing:
            return 0
        self.evicted -= missing
        self.commit_faults += len(missing)
        return self.delay_us(len(missing))

    def watched(self, reader):
        get = reader.get
        scan = reader.scan
        reader.get = lambda key: self.on_read(key) or get(key)
        reader.scan = lambda *bounds, **how: (self.on_read(row[0]) or row for row in scan(*bounds, **how))
        return reader


def use_cold_disks(monkeypatch, delay_us):
    """Give each node that starts from now on a cold disk. `delay_us` gets the number of evicted rows of a load."""
    disks = {}
    start = Machine.start
    commit = Disk._commit_parts

    def start_cold(machine):
        if machine.name not in disks:
            disks[machine.name] = ColdDisk(machine, delay_us)
        cold = machine.disk.engine.prefetcher = disks[machine.name]
        start(machine)
        if machine.node is not None:
            engine = cold.watched(machine.node.engine)
            snapshot = engine.snapshot
            engine.snapshot = lambda: cold.watched(snapshot())

    def commit_cold(disk, generation, file, parts, *others):
        cold = disk.engine.prefetcher
        if isinstance(cold, ColdDisk) and (delay := cold.on_commit(parts)):
            disk._scheduler.after(delay, commit, disk, generation, file, parts, *others)
        else:
            commit(disk, generation, file, parts, *others)

    monkeypatch.setattr(Machine, "start", start_cold)
    monkeypatch.setattr(Disk, "_commit_parts", commit_cold)
    return disks

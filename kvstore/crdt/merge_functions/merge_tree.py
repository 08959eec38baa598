"""Merges many siblings in short turns, and without repeating the work of earlier reads.

The values are the leaves of a binary tree, in which the bits of their hashes place them. So its shape depends only on
the set of values, and is the same on all nodes. A value that comes or goes changes only the path to its leaf: about ten
merges for a thousand siblings. The results of the other subtrees are cached by the hash of their leaves, so no entry
can be out of date.

After a restart the cache is empty, and the tree may be too much work for one step of a node. The read is then refused
with Overloaded. Clients retry that by themselves, and each attempt continues where the last one has ended.
"""

from bisect import bisect_left
from collections.abc import Iterable
from hashlib import sha256
from math import inf
from typing import Final

from kvstore.core.errors import Overloaded
from kvstore.crdt.merge_functions.budget import STEPS_MAX, InstructionBudget, MergeTimedOut, merged
from kvstore.crdt.merge_functions.functions import MergeFunction

CACHE_BYTES_MAX: Final = 64 << 20
"""For each function. It holds the whole tree of a key that is at its size limit."""
_ENTRY_BYTES: Final = 200
_BYTES_PER_STEP: Final = 32
"""Decoding, encoding and other C code execute no lines. This many bytes of a value take as long as one step."""
_RETRY_AFTER_MS: Final = 5


class PartialResults:
    """The merged values of sets of siblings, by the hash of the set. The least recently used ones are dropped."""

    def __init__(self) -> None:
        self._values: dict[bytes, bytes] = {}
        self._size_bytes = 0

    def get(self, name: bytes) -> bytes | None:
        value = self._values.pop(name, None)
        if value is not None:
            self._values[name] = value
        return value

    def add(self, name: bytes, value: bytes) -> None:
        """Add a result that `get` has not found."""
        self._values[name] = value
        self._size_bytes += len(value) + _ENTRY_BYTES
        while self._size_bytes > CACHE_BYTES_MAX:
            self._size_bytes -= len(self._values.pop(next(iter(self._values)))) + _ENTRY_BYTES


class MergeTree:
    """One turn of a merge. Each call of the function may take `steps_max` steps, and none begins after `work_max`."""

    def __init__(
        self, function: MergeFunction, results: PartialResults, steps_max: int = STEPS_MAX, work_max: float = inf
    ) -> None:
        self._function = function
        self._results = results
        self._steps_max = steps_max
        self._work_left = work_max
        self._leaves: dict[bytes, bytes] = {}
        """The values by their hashes. A subtree is a sorted list of these hashes."""
        self.last_steps = 0
        """The steps of the last call of the function."""

    def merge(self, values: Iterable[bytes]) -> bytes:
        """Return the merged value. Raises Failed, or Overloaded at the end of the turn."""
        ordered = sorted(values, key=lambda value: (len(value), value))
        if len(ordered) == 2:  # the usual conflict would only fill the cache
            return self._merge_pair(*ordered)

        self._leaves = {sha256(value).digest(): value for value in ordered}
        return self._value_of(sorted(self._leaves))

    def _value_of(self, tree: list[bytes]) -> bytes:
        if len(tree) == 1:
            return self._leaves[tree[0]]

        name = _name_of(tree)
        value = self._results.get(name)
        if value is None:
            left, right = _branches_of(tree)
            value = self._extended(self._value_of(left), left, right)
            self._results.add(name, value)
        return value

    def _extended(self, value: bytes, parts: list[bytes], tree: list[bytes]) -> bytes:
        """Merge the value of the leaves `parts` with that of the subtree which follows them."""
        too_slow = b"slow" + _name_of(parts) + _name_of(tree)
        if self._results.get(too_slow) is None:
            other = self._value_of(tree)
            try:
                return self._merge_pair(value, other)
            except MergeTimedOut:
                if len(tree) == 1:
                    raise
                self._results.add(too_slow, b"")

        # A function may compare each element with each other one. It can then still add smaller values.
        left, right = _branches_of(tree)
        name = _name_of(parts + left)
        with_left = self._results.get(name)
        if with_left is None:
            with_left = self._extended(value, parts, left)
            self._results.add(name, with_left)
        return self._extended(with_left, parts + left, right)

    def _merge_pair(self, one: bytes, other: bytes) -> bytes:
        if self._work_left <= 0:
            raise Overloaded(
                f"the node is still merging the {len(self._leaves)} siblings of a key; nothing was done: try again, "
                "which continues the merge",
                retry_after_ms=_RETRY_AFTER_MS,
            )

        steps = InstructionBudget(self._steps_max)
        try:
            return merged(self._function, steps, one, other)
        finally:
            self.last_steps = self._steps_max - max(0, steps.remaining)
            self._work_left -= self.last_steps + (len(one) + len(other)) // _BYTES_PER_STEP


def _name_of(tree: list[bytes]) -> bytes:
    return sha256(b"".join(tree)).digest()


def _branches_of(tree: list[bytes]) -> tuple[list[bytes], list[bytes]]:
    """Divide sorted hashes at the first bit in which they differ."""
    bit = (int.from_bytes(tree[0]) ^ int.from_bytes(tree[-1])).bit_length() - 1
    middle = bisect_left(tree, 1, key=lambda leaf: int.from_bytes(leaf) >> bit & 1)
    return tree[:middle], tree[middle:]

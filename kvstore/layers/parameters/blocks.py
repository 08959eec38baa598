"""How a numpy array of parameters is divided into blocks, each of which is one key with a vector.

It serves the parameter server in `parameters.py`. Position p of the flattened array is in block `p // block`.
"""

from collections.abc import Iterator, Mapping
from functools import partial
from math import prod
from typing import Annotated, Any, Final

import msgspec

from kvstore.client.basics.extras import require
from kvstore.core.errors import InvalidRequest, NotANumber, NumberOutOfRange
from kvstore.data_model.edits import AddVector
from kvstore.data_model.vectors import LENGTH_MAX, WORKERS_MAX, Dtype, vector_of

Array = Any
"""A numpy array, or what `numpy.asarray` accepts."""
Rows = Any
"""Positions on the first axis: a range, integers, or None for all."""
AMOUNT_MAX: Final = 1e30
"""Less than half the spacing of the largest float32. So no sum overflows, and no block refuses a committed push."""
_STORED: Final = {"float32": "<f4", "float64": "<f8"}
import_numpy: Final = partial(require, "numpy")


class Settings(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The settings of parameters, on which all their clients agree. Stored as JSON."""

    shape: Annotated[tuple[Annotated[int, msgspec.Meta(ge=1)], ...], msgspec.Meta(min_length=1, max_length=8)]
    dtype: Dtype
    block: Annotated[int, msgspec.Meta(ge=1, le=LENGTH_MAX)]
    workers: Annotated[int, msgspec.Meta(ge=1, le=WORKERS_MAX)]
    delay: Annotated[int, msgspec.Meta(ge=0)] | None

    def __post_init__(self) -> None:
        if prod(self.shape) >= 1 << 62:
            raise ValueError("the shape has 2**62 numbers or more")

    def positions_of(self, rows: Rows) -> Array:
        """Return the positions of the numbers of rows in the flat array. Raises InvalidRequest."""
        numpy = import_numpy()
        inner = self.shape[1:]
        rows = numpy.arange(self.shape[0]) if rows is None else _array_of(rows, "iu", "rows")
        if rows.ndim != 1 or (rows.size and not 0 <= rows.min() <= rows.max() < self.shape[0]):
            raise InvalidRequest(f"rows are a range or a sequence of integers from 0 to {self.shape[0] - 1}")
        return numpy.add.outer(rows.astype("int64") * prod(inner), numpy.arange(prod(inner)).reshape(inner))

    def by_block(self, positions: Array) -> Iterator[tuple[int, Array]]:
        """Return each block that has some of these flat positions, with their places in `positions`."""
        numpy = import_numpy()
        order = positions.argsort(kind="stable")
        blocks, starts = numpy.unique(positions[order] // self.block, return_index=True)
        return zip(blocks.tolist(), numpy.split(order, starts[1:]), strict=False)

    def gather(self, positions: Array, values: Mapping[int, bytes | None]) -> Array:
        """Return the numbers at positions, from the values of their blocks. Raises WrongType."""
        numpy = import_numpy()
        flat = positions.ravel()
        found = numpy.zeros(len(flat), self.dtype)
        for block, places in self.by_block(flat):
            numbers = numpy.frombuffer(vector_of(values[block], self.dtype, self.block).numbers, _STORED[self.dtype])
            found[places] = numbers[flat[places] % self.block]
        return found.reshape(positions.shape)

    def edits_of(self, positions: Array, amounts: Array, worker: int, push: int) -> dict[int, AddVector]:
        """Return an edit for each block that changes: dense or without zeros, whichever is smaller."""
        numpy = import_numpy()
        amounts = _array_of(amounts, "iuf", "amounts")
        if amounts.shape != positions.shape:
            raise InvalidRequest(f"these rows have the shape {positions.shape}, the amounts {amounts.shape}")
        if not numpy.isfinite(amounts).all():
            raise NotANumber("the push has a NaN or an infinity; nothing was written")

        # A row may be named several times. Its amounts are summed, so that each number is in one edit once.
        flat, places = numpy.unique(positions.ravel(), return_inverse=True)
        sums = numpy.bincount(places, amounts.ravel().astype("float64"), len(flat))
        if (abs(sums) > AMOUNT_MAX).any():
            raise NumberOutOfRange(f"a push adds at most {AMOUNT_MAX:g} to a parameter; nothing was written")
        flat = flat[sums != 0]
        sums = sums[sums != 0]

        edits = {}
        for block, places in self.by_block(flat):
            numbers = sums[places].astype(_STORED[self.dtype])
            indexes = (flat[places] % self.block).astype("<u2")
            sparse = indexes.tobytes()
            if numbers.nbytes + indexes.nbytes >= self.block * numbers.itemsize:
                numbers = numpy.bincount(indexes, numbers, self.block).astype(numbers.dtype)
                sparse = None
            edits[block] = AddVector(self.dtype, self.block, numbers.tobytes(), sparse, worker, push)
        return edits


def _array_of(given: Any, kinds: str, what: str) -> Array:
    """Convert to an array whose `dtype.kind` is one of the letters in `kinds`. Raises InvalidRequest."""
    try:
        array = import_numpy().asarray(given)
    except (TypeError, ValueError) as error:
        raise InvalidRequest(f"{what} are no array: {error}") from None
    if array.size and array.dtype.kind not in kinds:
        raise InvalidRequest(f"{what} must be {'real numbers' if 'f' in kinds else 'integers'}, got {array.dtype}")
    return array

from random import Random

import pytest

from kvstore.client.rpc import page_merger
from kvstore.client.rpc.page_merger import PageMerger


@pytest.mark.parametrize("seed", range(20))
def test_pages_are_merged_in_order_at_a_cost_that_depends_only_on_the_rows(seed, monkeypatch):
    rng, examined, pop = Random(seed), [], page_merger.heappop
    monkeypatch.setattr(page_merger, "heappop", lambda heap: examined.append(1) or pop(heap))
    rows = [(b"k%04d" % number, number) for number in range(1_000)]
    left = {partition: [] for partition in range(rng.choice([1, 8, 300]))}
    for row in rows:
        left[rng.randrange(len(left))].append(row)
    merger, merged = PageMerger(left), []
    while not merger.has_ended:
        for partition in merger.used_up:
            count = rng.randint(1, 5)
            page, left[partition] = left[partition][:count], left[partition][count:]
            merger.add(partition, page, has_more=bool(left[partition]) or len(page) == count)
        merged += merger.pop_rows()
    assert merged == rows and len(examined) <= 2 * len(rows)

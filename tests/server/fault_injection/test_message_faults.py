"""The faults of messages have the configured rates and order."""

from collections import Counter
from random import Random
from typing import Any

import pytest

from kvstore.server.fault_injection.message_faults import QUEUE_US_MAX, SECOND_US, MessageFault, MessageFaultModel
from kvstore.v1 import testing_pb2 as pb


def draw_faults(count: int, gap_us: int = 0, **rates: Any) -> list[MessageFault]:
    """Return the faults of this number of messages of 100 bytes, sent one after the other."""
    model = MessageFaultModel(Random(1))
    model.conditions = pb.Weather(**rates)
    return [model.next(number * gap_us, 100) for number in range(count)]


def arrivals(reported: list[MessageFault], gap_us: int = 0) -> list[int]:
    """The numbers of the messages in the order in which they arrive."""
    times = [
        (number * gap_us + delay, number)
        for number, fault_drawn in enumerate(reported)
        for delay in fault_drawn.delays_us
    ]
    return [number for _, number in sorted(times)]


def test_without_faults_nothing_happens() -> None:
    assert set(draw_faults(100)) == {MessageFault()}
    assert MessageFaultModel(Random(1)).is_idle(0)


@pytest.mark.parametrize(
    ("what", "rates"),
    [
        ("lost", {"loss_per_mille": 100}),
        ("reset", {"reset_per_mille": 100}),
        ("corrupted", {"corrupt_per_mille": 100}),
        ("repeated", {"repeat_per_mille": 100, "repeat_us_max": 1_000}),
    ],
)
def test_each_fault_has_its_configured_rate(what: str, rates: dict[str, int]) -> None:
    counts = Counter(fault_drawn.kind for fault_drawn in draw_faults(10_000, **rates))
    assert set(counts) == {what, ""}
    assert counts[what] == pytest.approx(1_000, abs=100)


def test_a_lost_message_never_arrives_and_a_repeated_one_twice() -> None:
    assert arrivals(draw_faults(50, loss_per_mille=1_000)) == []
    twice = Counter(arrivals(draw_faults(50, repeat_per_mille=1_000, repeat_us_max=1_000)))
    assert set(twice.values()) == {2} and len(twice) == 50


def test_messages_keep_their_order_unless_they_may_overtake() -> None:
    rates = {"delay_us_min": 100, "delay_us_max": 50_000}
    kept = draw_faults(500, gap_us=100, **rates)
    assert arrivals(kept, gap_us=100) == list(range(500))
    mixed = arrivals(draw_faults(500, gap_us=100, overtakes=True, **rates), gap_us=100)
    assert mixed != sorted(mixed) == list(range(500))
    assert all(delay >= 100 for fault_drawn in kept for delay in fault_drawn.delays_us)


def test_a_few_are_much_slower() -> None:
    reported = draw_faults(5_000, overtakes=True, delay_us_max=10, slow_per_mille=50, slow_us_max=90_000)
    slow = [fault_drawn for fault_drawn in reported if fault_drawn.delays_us[0] > 10]
    assert len(slow) == pytest.approx(250, abs=60) and max(slow).delays_us[0] > 45_000


def test_a_bandwidth_limit_delays_messages_and_drops_those_that_queue_too_long() -> None:
    reported = draw_faults(1_000, bytes_per_s=10_000)  # 100 a second
    through = [fault_drawn for fault_drawn in reported if fault_drawn.kind != "dropped"]
    assert [fault_drawn.delays_us[0] for fault_drawn in through] == [
        (number + 1) * SECOND_US // 100 for number in range(201 + 1)
    ][: len(through)]
    assert through[-1].delays_us[0] == pytest.approx(QUEUE_US_MAX, abs=SECOND_US // 50)


def test_the_queue_is_idle_when_all_delayed_messages_have_arrived() -> None:
    model = MessageFaultModel(Random(1))
    model.conditions = pb.Weather(delay_us_min=5_000, delay_us_max=5_000)
    assert model.next(1_000, 1).delays_us == (5_000,)
    model.conditions = pb.Weather()
    assert not model.is_idle(2_000) and model.next(2_000, 1).delays_us == (4_000,)
    assert model.is_idle(6_000)

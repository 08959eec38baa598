"""The heap: order, ties, and the trace."""

from kvstore.sim.scheduler import Scheduler, Trace


def test_events_of_one_instant_run_in_the_order_of_scheduling() -> None:
    scheduler, received = Scheduler(Trace()), []
    for word in "abc":
        scheduler.post(5, received.append, word)
    scheduler.post(1, received.append, "first")
    scheduler.run_until(10)
    assert received == ["first", "a", "b", "c"]
    assert scheduler.now == 10


def test_an_event_scheduled_in_the_past_runs_now() -> None:
    scheduler, received = Scheduler(Trace()), []
    scheduler.run_until(100)
    scheduler.post(3, lambda: received.append(scheduler.now))
    scheduler.run_until(200)
    assert received == [100]


def test_run_until_stops_when_its_condition_holds() -> None:
    scheduler, received = Scheduler(Trace()), []
    for at in range(10):
        scheduler.post(at, received.append, at)
    assert scheduler.run_until(100, lambda: len(received) == 3)
    assert received == [0, 1, 2]
    assert scheduler.now == 2


def test_different_runs_have_different_digests() -> None:
    def digest(at: int) -> str:
        scheduler = Scheduler(Trace())
        scheduler.post(at, lambda: None)
        scheduler.run_until(2)
        return scheduler.trace.digest()

    assert digest(1) == digest(1) != digest(2)


def test_log_lines_are_written_only_with_a_callback() -> None:
    lines: list[str] = []
    silent, result = Trace(), Trace(lines.append)
    silent.log(1, "not logged")
    result.log(1_500_000, "hello")
    assert lines == ["   1.500000 hello"]


def test_skipped_events_run_at_the_end_of_the_skip_and_later_ones_in_time() -> None:
    scheduler, received = Scheduler(Trace()), []
    for at in (5, 7, 150):
        scheduler.post(at, lambda at=at: received.append((at, scheduler.now)))
    scheduler.skip(100)
    scheduler.run_until(200)
    assert received == [(5, 100), (7, 100), (150, 150)]

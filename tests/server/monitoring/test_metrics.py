"""The counters and histograms without locks export what those of prometheus_client do."""

from prometheus_client import CollectorRegistry, Counter, Histogram, generate_latest

from kvstore.server.monitoring.metrics import BOUNDS_S, Count, Durations


def lines_of(registry: CollectorRegistry) -> list[bytes]:
    return [line for line in generate_latest(registry).splitlines() if b"_created" not in line]


def test_the_text_equals_that_of_the_library() -> None:
    ours, theirs = CollectorRegistry(), CollectorRegistry()
    Count("steps", "Steps.", ours).value += 3
    Counter("steps", "Steps.", registry=theirs).inc(3)
    histograms = (
        Durations("seconds", "Time.", ours, ["operation"]),
        Histogram("seconds", "Time.", ["operation"], buckets=BOUNDS_S, registry=theirs),
    )
    for histogram in histograms:
        histogram.labels("unused")
        for seconds in (0.0, 0.0002, 0.00021, 1.0, 5.0, 77.0):
            histogram.labels("read").observe(seconds)
    assert lines_of(ours) == lines_of(theirs)

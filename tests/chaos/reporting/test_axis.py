"""Places on a picture."""

from hypothesis import given
from hypothesis import strategies as st

from chaos.reporting.axis import LogAxis, TimeAxis, pack_rows

spans = st.lists(st.tuples(st.integers(0, 50), st.integers(1, 9)).map(lambda span: (span[0], span[0] + span[1])))


@given(spans.map(sorted))
def test_no_two_in_a_row_overlap_and_no_row_is_in_vain(sorted_spans: list[tuple[float, float]]) -> None:
    rows = pack_rows(sorted_spans)
    for place, (begin, end) in enumerate(sorted_spans):
        beside = [other for other, row in zip(sorted_spans[:place], rows[:place], strict=True) if row == rows[place]]
        assert all(other[1] <= begin or other[0] >= end for other in beside)
    most = max((sum(begin <= at < end for begin, end in sorted_spans) for at in range(60)), default=0)
    assert len(set(rows)) == most


def test_instants_are_labelled_in_seconds_or_minutes() -> None:
    assert [name for _, name in TimeAxis(10, 0, 400).ticks()] == ["0 s", "2 s", "4 s", "6 s", "8 s", "10 s"]
    assert list(TimeAxis(3600, 0, 400).ticks())[:2] == [(0, "0 min"), (1200, "20 min")]
    assert (TimeAxis(10, 50, 150).x(5), TimeAxis(10, 50, 150).x(99)) == (100, 150)


def test_decades_are_equally_high() -> None:
    axis = LogAxis.around(0.002, 0.5, 0, 300)
    assert [round(axis.y(value)) for value in axis.ticks()] == [300, 200, 100, 0]

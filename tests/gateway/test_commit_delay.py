"""The delay that lets busy connections share a log entry."""

from unittest.mock import Mock

import pytest

from kvstore.gateway.commit_delay import CONNECTIONS_MIN, DELAY_S_MAX, CommitDelay


def delay_after(replies, write_s=0.004, steps_between=0):
    runtime = Mock()
    runtime.metrics.steps.value, runtime.loop.call_soon = 0, lambda call: call()
    delay = CommitDelay(runtime)
    for connection in range(replies):
        delay.expect(connection, write_s)
        runtime.metrics.steps.value += steps_between
    return delay, runtime.loop


def test_few_replies_at_a_time_delay_nothing():
    assert not delay_after(CONNECTIONS_MIN - 1)[0].holds_back(Mock())
    assert not delay_after(100, steps_between=1)[0].holds_back(Mock())


def test_the_delay_ends_with_the_last_expected_write():
    (delay, _), resume = delay_after(20), Mock()
    for connection in ["another", *range(20)]:
        assert delay.holds_back(resume) and not resume.called
        delay.on_command(connection, writes=True)
    assert resume.call_count == 1 and not delay.holds_back(resume)


def test_a_read_ends_the_delay():
    delay, _ = delay_after(20)
    delay.on_command("another", writes=False)
    assert not delay.holds_back(Mock())


@pytest.mark.parametrize(("write_s", "delay_s"), [(0.004, 0.002), (3.0, DELAY_S_MAX)])
def test_the_delay_is_limited(write_s, delay_s):
    (delay, loop), resume = delay_after(20, write_s), Mock()
    seconds, end = loop.call_later.call_args.args
    assert seconds == delay_s and delay.holds_back(resume)
    end()
    assert resume.called and not delay.holds_back(resume)

"""The queueing network of `bench plan` agrees with known results, and the command runs."""

import json
from codecs import BOM_UTF8
from dataclasses import replace
from functools import partial
from itertools import islice
from statistics import fmean

import msgspec
import pytest
from click.testing import CliRunner

pytest.importorskip("ciw")
pytest.importorskip("matplotlib")

from bench.__main__ import main
from bench.harness.arrivals import poisson_times
from bench.harness.stages import Stage
from bench.planning import plan_model
from bench.planning.plan_analysis import analyse
from bench.planning.plan_costs import Cost, bottleneck_of
from bench.planning.plan_measurements import Point
from bench.planning.plan_model import lone_puts, predict, tuned
from bench.planning.queueing import CORES, DEVICES, Server, Source, simulate
from tests.support.examples.scripts import modes_of
from tests.support.synthetic_plan import SYSTEM, calibration, measurements

FREE = Cost(0, 0)


class OneAtATime(Server):
    def take(self):
        return [self.waiting.pop(0)]


def mean_latency(servers, cost, rate, cores=1, count=8_000):
    """Send each arrival to the next of the servers, in turn."""
    latencies, turn = [], iter(range(count))

    def on_due(times):
        for due in times:
            servers[next(turn) % len(servers)].submit("job", cost, 1, partial(on_done, due))

    def on_done(due):
        latencies.append(source.now - due)

    source = Source([ns / 1e3 for ns in islice(poisson_times(rate, 0, seed=1), count)], FREE, on_due)
    simulate([source, *servers], cores)
    assert len(latencies) == count
    return fmean(latencies)


@pytest.mark.parametrize(("variation", "expected_us"), [(1, 2_000), (0, 1_500)], ids=["M/M/1", "M/D/1"])
def test_one_queue_at_half_its_capacity(variation, expected_us):
    """Pollaczek-Khinchine: S + S * rho * (1 + variation ** 2) / (2 * (1 - rho))."""
    assert mean_latency([OneAtATime(DEVICES, variation)], Cost(1_000, 0), 500) == pytest.approx(expected_us, rel=0.06)


@pytest.mark.parametrize(("cores", "expected_us"), [(1, 2_000), (2, 1_333)])
def test_shared_cores_at_half_their_capacity(cores, expected_us):
    """Processor sharing has the mean of M/M/c, with any distribution of service times."""
    servers = [OneAtATime(CORES) for _ in range(20)]
    assert mean_latency(servers, Cost(1_000, 0), 500 * cores, cores) == pytest.approx(expected_us, rel=0.06)


def test_a_busy_batch_server():
    """A batch takes fixed / (1 - rho). A job waits for half of one, and is served in the next."""
    assert mean_latency([Server(DEVICES)], Cost(10_000, 50), 10_000, count=20_000) == pytest.approx(30_000, rel=0.04)


@pytest.mark.parametrize(("quorum", "follower_us"), [(1, 0), (2, 460)])
def test_a_lone_put_takes_the_sum_of_its_path(quorum, follower_us):
    system = replace(SYSTEM, cores=10, quorum=quorum, leader=Cost(400, 0), delay_us=70)
    both_followers_us = 100 if follower_us else 0  # their acknowledgements are one batch
    assert lone_puts(system).percentile(0.5) == 300 + 200 + 1_010 + follower_us + both_followers_us + 70


@pytest.mark.parametrize("system", [SYSTEM, replace(SYSTEM, cores=10), replace(SYSTEM, nodes=4)])
def test_the_network_saturates_at_the_computed_capacity(system):
    _, capacity = bottleneck_of(system)
    assert predict(system, 0.7 * capacity).p99_ms < 150 < 300 < predict(system, 1.2 * capacity).p99_ms


def test_variation_and_delay_are_found_again():
    seen = lone_puts(replace(SYSTEM, variation=0.6, delay_us=250))
    run = msgspec.structs.replace(calibration(1), p50_us=seen.percentile(0.5), p90_us=seen.percentile(0.9))
    found = tuned(SYSTEM, run)
    assert (found.variation, found.delay_us) == (0.6, pytest.approx(250, abs=1))


@pytest.fixture
def short_simulations(monkeypatch):
    for name, value in (("PUTS_MIN", 50), ("SECONDS_MIN", 0.1), ("LONE_PUTS", 20)):
        monkeypatch.setattr(plan_model, name, value)
    yield
    predict.cache_clear()


def point(rate, p50_ms):
    return Point(Stage(offered_per_s=rate, served_per_s=rate, p50_ms=p50_ms, p99_ms=50, errors=0), 1, 0.5)


@pytest.mark.usefixtures("short_simulations")
def test_the_curve_does_not_change_the_predictions():
    quick, slow = (analyse(measurements([point(4_500, p50_ms)])) for p50_ms in (1, 900))
    assert quick.system == slow.system and quick.outcomes == slow.outcomes
    assert quick.curve[0].predicted == slow.curve[0].predicted
    assert slow.curve[0].errors[0] == pytest.approx(slow.curve[0].predicted.p50_ms / 900 - 1)


@pytest.mark.usefixtures("short_simulations")
def test_from_a_file(tmp_path):
    file, picture = tmp_path / "saved.json", tmp_path / "plan.png"
    file.write_bytes(BOM_UTF8 + msgspec.json.encode(measurements([point(100, 3), point(2_000, 6), point(4_000, 40)])))
    done = CliRunner().invoke(main, ["plan", "--from", str(file), "--picture", str(picture)])
    assert done.exit_code == 0, done.output
    for text in ("bottleneck: the cores, at 5,523 puts/s", "2,000 measured", "error of p99", "not reliable"):
        assert text in done.stdout
    assert picture.read_bytes().startswith(b"\x89PNG")


@pytest.mark.usefixtures("short_simulations")
@pytest.mark.parametrize(("unwritable", "other"), [("--picture", "--save"), ("--save", "--picture")])
def test_a_file_that_cannot_be_written_leaves_the_other_results(tmp_path, unwritable, other):
    file, broken, written = tmp_path / "saved.json", tmp_path / "broken.png", tmp_path / "written.png"
    file.write_bytes(msgspec.json.encode(measurements()))
    broken.symlink_to(tmp_path / "gone" / "file.png")
    done = CliRunner().invoke(main, ["plan", "--from", str(file), unwritable, str(broken), other, str(written)])
    assert done.exit_code == 1 and f"cannot write {broken}" in done.stderr
    assert "bottleneck: " in done.stdout and written.exists()


@pytest.mark.heavy
@pytest.mark.cluster
@pytest.mark.usefixtures("short_simulations")
@pytest.mark.parametrize("mode", modes_of("bench plan"))
def test_on_real_nodes(tmp_path, mode):
    file, common = str(tmp_path / "saved.json"), ["plan", "--picture", str(tmp_path / "plan.png"), "-o", "json"]
    done = CliRunner().invoke(main, [*common, "--mode", mode, "--seconds", "0.5", "--save", file])
    assert done.exit_code == 0, done.output
    system = json.loads(done.stdout)["analysis"]["system"]
    assert system["quorum"] == (1 if mode == "multileader" else 2)
    assert min(*system["leader"], system["fsync"][0]) > 0
    assert CliRunner().invoke(main, [*common, "--from", file]).stdout == done.stdout

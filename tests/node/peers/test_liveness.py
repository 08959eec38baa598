"""Liveness of peers and trust in the own disk: all cases of the founding, restarts, silence and clocks."""

from msgspec.structs import replace

from kvstore.core.format_levels import NEWEST_LEVEL
from kvstore.core.ids import Incarnation, Instant, Millis, NodeId
from kvstore.node.peers.identity import Identity
from kvstore.node.peers.liveness import Liveness, PeerChange
from kvstore.node.step.effects import ClusterFormation, NodeHeartbeat

ME, N2, N3 = NodeId("n1"), NodeId("n2"), NodeId("n3")
HEARTBEAT_MS, ELECTION_TIMEOUT_MS = 100, 900


def at(ms: int, wall: int | None = None) -> Instant:
    return Instant(Millis(ms), Millis(1_000_000 + ms if wall is None else wall))


def alive(members: dict[str, int] | None = None, incarnation: int = 11) -> Liveness:
    identity = Identity(ME, Incarnation(incarnation), boot=5, members=members or {}, may_found=True)
    return Liveness(identity, (N2, N3), HEARTBEAT_MS, ELECTION_TIMEOUT_MS)


def heartbeat(
    incarnation: int, *, formed: bool = False, recorded: int = 0, boot: int = 1, wall: int = 1_000_000
) -> NodeHeartbeat:
    return NodeHeartbeat(Incarnation(incarnation), boot, Millis(wall), formed, Incarnation(recorded))


# ── founding ──


def test_new_nodes_wait_for_the_last_one_and_record_all_incarnations() -> None:
    node = alive()
    node.on_heartbeat(N2, heartbeat(22), at(0))
    assert node.founding() is None
    node.on_heartbeat(N3, heartbeat(33), at(0))
    assert node.founding() == ClusterFormation({"n2": 22, "n3": 33, "n1": 11})
    assert node.identity.founded and not node.identity.wiped
    assert node.founding() is None, "there is one founding"


def test_a_single_node_does_not_wait() -> None:
    identity = Identity(ME, Incarnation(11), 5, {})
    Liveness(identity, (), HEARTBEAT_MS, ELECTION_TIMEOUT_MS)
    assert identity.founded and not identity.wiped


def test_a_node_is_wiped_if_a_founded_peer_knows_another_incarnation_of_it() -> None:
    node = alive()
    node.on_heartbeat(N2, heartbeat(22, formed=True, recorded=10), at(0))
    founding = node.founding()
    assert founding is not None and founding.members["n1"] != 11
    assert node.identity.wiped


def test_a_founded_peer_without_a_record_of_this_node_proves_nothing_about_its_disk() -> None:
    """N3 had all heartbeats and founded N2, whose heartbeat arrived here first: a new cluster seemed to be wiped."""
    node = alive()
    node.on_heartbeat(N2, heartbeat(22, formed=True, recorded=0), at(0))
    assert node.founding() is None
    node.on_heartbeat(N3, heartbeat(33), at(0))
    assert node.founding() is None, "an early heartbeat of N3, which must have had ours when it founded N2"
    node.on_heartbeat(N3, heartbeat(33, formed=True, recorded=11), at(0))
    assert node.founding() == ClusterFormation({"n2": 22, "n3": 33, "n1": 11}) and not node.identity.wiped


def test_a_node_is_wiped_if_no_founded_peer_has_a_record_of_it() -> None:
    """The peers may have been wiped themselves, so the node must assume that it has voted before."""
    node = alive()
    for peer, incarnation in ((N2, 22), (N3, 33)):
        assert node.founding() is None
        node.on_heartbeat(peer, heartbeat(incarnation, formed=True, recorded=0), at(0))
    assert node.founding() is not None and node.identity.wiped


def test_a_node_is_founded_if_a_founded_peer_knows_its_incarnation() -> None:
    node = alive()
    node.on_heartbeat(N2, heartbeat(22, formed=True, recorded=11), at(0))
    assert node.founding() == ClusterFormation({"n2": 22, "n1": 11})
    assert not node.identity.wiped


def test_one_peer_that_knows_this_node_outweighs_one_that_does_not() -> None:
    node = alive()
    node.on_heartbeat(N3, heartbeat(33, formed=True, recorded=0), at(0))
    node.on_heartbeat(N2, heartbeat(22, formed=True, recorded=11), at(0))
    assert node.founding() is not None and not node.identity.wiped


def test_fresh_peers_beside_a_founded_one_make_no_founding() -> None:
    node = alive()
    node.on_heartbeat(N2, heartbeat(22), at(0))
    node.on_heartbeat(N3, heartbeat(33, formed=True, recorded=10), at(0))
    assert node.founding() is not None and node.identity.wiped


def test_the_members_recorded_at_the_founding_survive_a_restart() -> None:
    assert not alive({"n1": 11, "n2": 22, "n3": 33}).identity.wiped
    assert alive({"n1": 10, "n2": 22, "n3": 33}).identity.wiped


def test_a_new_incarnation_of_a_peer_is_recorded_once_it_reports_being_founded() -> None:
    node = alive({"n1": 11, "n2": 22, "n3": 33})
    node.on_heartbeat(N2, heartbeat(222), at(0))
    assert node.founding() is None, "its own disk does not know yet that it was wiped"
    assert node.heartbeat_for(N2, at(0)).recorded == 22
    node.on_heartbeat(N2, heartbeat(222, formed=True, recorded=11), at(0))
    assert node.founding() == ClusterFormation({"n1": 11, "n2": 222, "n3": 33})
    assert node.founding() is None


def test_a_heartbeat_has_the_identity_of_the_sender_and_its_record_of_the_receiver() -> None:
    node = alive({"n1": 11, "n2": 22})
    assert node.heartbeat_for(N2, at(7)) == NodeHeartbeat(
        Incarnation(11), 5, Millis(1_000_007), True, Incarnation(22), newest_level=NEWEST_LEVEL, monotonic=7
    )
    assert node.heartbeat_for(N3, at(7)).recorded == 0


# ── peers that are up ──


def test_a_peer_is_up_after_a_heartbeat_and_down_after_a_timeout() -> None:
    node = alive()
    assert node.on_frame(N2, at(0)) is PeerChange.UP
    assert node.on_frame(N2, at(50)) is None
    assert node.check_timeouts(at(50 + ELECTION_TIMEOUT_MS)) == (True, [])
    assert node.check_timeouts(at(51 + ELECTION_TIMEOUT_MS)) == (False, []), "pulses are due each heartbeat only"
    assert node.check_timeouts(at(50 + ELECTION_TIMEOUT_MS + HEARTBEAT_MS)) == (True, [N2])
    assert not node.peers[N2].up
    assert node.on_frame(N2, at(5_000)) is PeerChange.UP


def test_a_restart_is_detected_even_without_a_missed_heartbeat() -> None:
    node = alive()
    assert node.on_heartbeat(N2, heartbeat(22, boot=1), at(0)) is None
    assert node.on_heartbeat(N2, heartbeat(22, boot=1), at(10)) is None
    assert node.on_heartbeat(N2, heartbeat(22, boot=2), at(20)) is PeerChange.RESTARTED


def test_frames_of_an_earlier_incarnation_and_of_unknown_nodes_are_stale() -> None:
    node = alive()
    assert not node.is_stale(N2, Incarnation(22)), "before its first pulse we take what comes"
    node.on_heartbeat(N2, heartbeat(22), at(0))
    assert not node.is_stale(N2, Incarnation(22))
    assert node.is_stale(N2, Incarnation(21))
    assert node.is_stale(NodeId("n9"), Incarnation(22))


def test_a_late_heartbeat_does_not_revive_an_earlier_incarnation() -> None:
    """Its acknowledgements were on a disk that is lost: counting them could lose a write."""
    node = alive({"n1": 11, "n2": 22, "n3": 33})
    node.on_heartbeat(N2, heartbeat(22, formed=True, boot=1), at(0))
    node.on_heartbeat(N2, heartbeat(222, formed=True, boot=2), at(10))
    node.founding()
    assert node.on_heartbeat(N2, heartbeat(22, formed=True, boot=1), at(20)) is None
    assert node.is_stale(N2, Incarnation(22)) and not node.is_stale(N2, Incarnation(222))
    assert node.founding() is None and node.identity.members["n2"] == 222


# ── clocks ──


def received(node: Liveness, peer: NodeId, ahead_ms: int) -> None:
    node.on_heartbeat(peer, heartbeat(1, wall=1_000_000 + ahead_ms), at(0, wall=1_000_000))
    node.on_frame(peer, at(0))


def test_the_clock_is_ahead_if_it_is_ahead_of_most_peers() -> None:
    node = alive()
    assert node.clock_ahead_ms() == 0
    received(node, N2, -60_000)
    assert node.clock_ahead_ms() == 60_000
    received(node, N3, -50_000)
    assert node.clock_ahead_ms() == 50_000, "as far as we are surely ahead"
    received(node, N3, 0)
    assert node.clock_ahead_ms() == 0, "one of two peers agrees with us: it may be the other that is behind"


def test_a_clock_that_is_behind_is_not_reported() -> None:
    node = alive()
    received(node, N2, 60_000)
    received(node, N3, 60_000)
    assert node.clock_ahead_ms() == 0


def test_peers_that_are_down_do_not_count_for_the_clock() -> None:
    node = alive()
    received(node, N2, -60_000)
    node.check_timeouts(at(ELECTION_TIMEOUT_MS + 1))
    assert node.clock_ahead_ms() == 0


# ── suspicion ──


def beating(node: Liveness, beats: int = 20) -> int:
    """Deliver regular heartbeats of both peers; return the time of the last."""
    for beat in range(beats):
        now = at(1_000 + beat * HEARTBEAT_MS)
        for peer, incarnation in ((N2, 22), (N3, 33)):
            node.on_heartbeat(peer, heartbeat(incarnation), now)
            node.on_frame(peer, now)
        node.check_timeouts(now)
    return now.monotonic


def test_a_peer_that_misses_a_few_heartbeats_is_slow_long_before_it_is_down() -> None:
    node = alive({"n1": 11})
    last = beating(node)
    assert node.slowness(N2, Millis(last + HEARTBEAT_MS)) == 0
    assert node.slowness(N2, Millis(last + 3 * HEARTBEAT_MS)) > 0
    assert node.is_up(N2) and not node.is_down(N2)
    node.on_frame(N2, at(last + 300))
    assert node.slowness(N2, Millis(last + 300)) == 0 < node.slowness(N3, Millis(last + 300))


def test_a_pause_of_this_node_does_not_count_as_a_usual_interval() -> None:
    node = alive({"n1": 11})
    last = beating(node)
    for late in (5_000, 5_100, 5_200):
        node.on_heartbeat(N2, heartbeat(22), at(last + late))
        node.check_timeouts(at(last + late))
    assert node.slowness(N2, Millis(last + 5_200 + 3 * HEARTBEAT_MS)) > 0


def test_an_outage_or_a_restart_does_not_count_as_a_usual_interval() -> None:
    node = alive({"n1": 11})
    last = beating(node)
    for step in range(1, 20):
        node.check_timeouts(at(last + step * HEARTBEAT_MS))
    assert node.is_down(N2)
    for late in (2_000, 2_100):
        node.on_heartbeat(N2, heartbeat(22, boot=2), at(last + late))
        node.on_frame(N2, at(last + late))
    assert node.slowness(N2, Millis(last + 2_100 + 3 * HEARTBEAT_MS)) > 0


def test_peers_without_any_heartbeat_are_reported_down_once_after_a_timeout() -> None:
    node = alive({"n1": 11})
    reported: list[NodeId] = []
    for step in range(30):
        now = at(1_000 + step * HEARTBEAT_MS)
        node.on_heartbeat(N2, heartbeat(22), now)
        node.on_frame(N2, now)
        assert node.is_down(N3) == (step * HEARTBEAT_MS > ELECTION_TIMEOUT_MS + HEARTBEAT_MS)
        reported += node.check_timeouts(now)[1]
    assert reported == [N3] and node.is_down(N3) and not node.is_down(N2)


# ── heartbeats on several channels ──


def accepts_after(*arrivals):
    """Return whether messages are accepted after each heartbeat, given as its time, its write sequence and its kind."""
    node = alive()
    accepted = []
    for sent_at, write_sequence, kind in arrivals:
        sent = replace(
            heartbeat(22), monotonic=sent_at, write_sequence=write_sequence, starts=[(1, 1)], extra=kind == "extra"
        )
        node.on_heartbeat(N2, sent, at(1_000))
        accepted.append(node.accepts(N2, 1))
    return accepted


def test_overtaken_heartbeats_do_not_make_a_disk_look_older() -> None:
    late = [(200, 6, "regular"), (250, 7, "extra"), (300, 8, "regular"), (310, 8, "extra")]
    assert all(accepts_after((100, 5, "regular"), (310, 9, "extra"), *late))


def test_a_machine_that_is_restored_with_its_memory_has_an_older_disk() -> None:
    before = [(200, 5, "regular"), (210, 9, "extra")]
    assert accepts_after(*before, (100, 4, "regular")) == [True, True, False]
    assert accepts_after(*before, (300, 5, "regular")) == [True, True, False]

"""Cases of the commit index that the scripts do not reach."""

from kvstore.replication.raft import commitment
from kvstore.replication.raft.effects import Effects
from tests.support.raft.raft_cluster import RaftCluster


def test_a_follower_that_lost_its_disk_does_not_count_for_the_first_entry():
    cluster = RaftCluster(["n1", "n2", "n3"])
    cluster.elect("n1")
    leader = cluster["n1"]
    leader.commit = 0
    for follower in leader.leader_state.voters:
        follower.recovering = True

    commitment.advance(leader, 0, Effects())
    assert leader.commit == 0


def test_a_leader_resumes_the_commit_of_its_earlier_process(monkeypatch):
    cluster = RaftCluster(["n1", "n2", "n3"])
    cluster.elect("n1")
    cluster.propose("n1", "a")
    cluster.propose("n1", "bcd")
    leader = cluster["n1"]
    monkeypatch.setattr(type(leader), "known_commit", 2)

    out = Effects()
    commitment.resume_earlier_commit(leader, out)
    assert [entry.payload for entry in out.committed] == [b"a"]
    assert (leader.commit, leader.leader_state.uncommitted_bytes) == (2, len(b"bcd"))


def test_two_commits_in_one_step_deliver_the_entries_of_both():
    cluster = RaftCluster(["n1", "n2", "n3"])
    cluster.elect("n1")
    cluster.propose("n1", "a")
    cluster.run(150)
    leader, follower = cluster["n1"], cluster["n2"]
    leader.commit = follower.commit = 0

    led, followed = Effects(), Effects()
    for index in (1, 2):
        for progress in leader.leader_state.voters:
            progress.match = index
        commitment.advance(leader, 0, led)
        commitment.follow_leader_commit(follower, index, followed)
    assert led.committed == followed.committed == leader.log.between(0, 2)

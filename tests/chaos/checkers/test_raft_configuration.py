"""`check --model raft-configuration`: etcd's test files, differences, and bad files."""

import pytest

from tests.support.chaos.check_command import last_line, run
from tests.support.outside_data.cases import published

JOINT = """\
# a comment
leave-joint
----
can't leave a non-joint config

simple
v1 u1 v0
----
voters=(1)
1: StateProbe match=0 next=1

enter-joint autoleave=true
v10 v2
l1 l3
----
voters=(2 10)&&(1) learners=(3) learners_next=(1) autoleave

simple
r3
----
can't apply simple config change in joint config

leave-joint
r1
----
this command takes no input

leave-joint
----
voters=(2 10) learners=(1 3)"""


def check(text):
    return run("--model", "raft-configuration", "-", text=text)


@pytest.mark.parametrize(
    "name",
    ["joint_autoleave", "joint_idempotency", "joint_learners_next", "joint_safety", "simple_idempotency",
     "simple_promote_demote", "simple_safety", "update", "zero"],
)  # fmt: skip
def test_our_rules_give_the_results_of_etcd(name):
    file = published("etcd_raft", f"confchange/testdata/{name}.txt")
    result = run("--model", "raft-configuration", str(file))
    assert (result.exit_code, last_line(result)) == (0, "valid"), result.output
    assert f"{file.read_text().count('----')} commands" in result.stdout


def test_a_joint_change_with_refusals_is_valid():
    result = check(JOINT)
    assert (result.exit_code, last_line(result)) == (0, "valid")


@pytest.mark.parametrize(
    ("right", "wrong", "line"),
    [
        ("learners=(1 3)", "learners=(3)", 28),
        (" learners_next=(1) autoleave", " learners_next=(1)", 12),
        ("can't leave a non-joint config", "removed all voters", 2),
        ("voters=(1)\n", "removed all voters\n", 6),
        ("can't apply simple config change in joint config", "voters=(2 10)", 18),
    ],
)
def test_another_expected_result_is_invalid(right, wrong, line):
    result = check(JOINT.replace(right, wrong))
    assert result.exit_code == 1
    assert result.stdout.splitlines()[-1].startswith(f"invalid: line {line}: ")


@pytest.mark.parametrize(
    "text",
    ["simple\nv1", "simple\nx1\n----\nno", "join\n----\nno", "simple\n----", "simple x=1\n----\nno", b"\xff\0",
     "simple\nv1\n----\nvoters=(a)"],
)  # fmt: skip
def test_a_bad_file_is_status_2_with_its_line(text):
    result = check(text)
    assert result.exit_code == 2 and "line 1: " in result.stderr


def test_a_file_without_commands_is_unknown():
    assert check("# nothing\n").exit_code == 3

"""kvstore node: checks and shows a configuration, verifies data, and runs a node."""

import json
import socket
import tomllib
from pathlib import Path
from typing import Any

import pytest

from kvstore.node.config import parse_config
from kvstore.server.storage.verify import VerifyReport
from tests.support.cli.fake_client import CommandLine


@pytest.fixture
def kvstore(monkeypatch: pytest.MonkeyPatch) -> CommandLine:
    """`node run` chooses gRPC's poller for its process, which all tests share here."""
    monkeypatch.setenv("GRPC_EXPERIMENTS", "")
    monkeypatch.delenv("GRPC_EXPERIMENTS")
    return CommandLine(unreachable=True)


def test_the_shown_configuration_is_valid(kvstore: CommandLine, tmp_path: Path) -> None:
    shown = kvstore("node", "show-config").text
    config = parse_config(shown, "shown")
    assert (config.node.id, config.cluster.id) == ("n1", "example")
    file = tmp_path / "n1.toml"
    file.write_text(shown)
    assert kvstore("node", "check-config", str(file)).text == f"{file} is valid: node n1 in cluster example of 1 node\n"
    again = tomllib.loads(kvstore("node", "show-config", str(file)).text)
    before = tomllib.loads(shown)
    before["node"]["data"] = str(tmp_path / "n1")
    assert again == before
    assert json.loads(kvstore("node", "show-config", str(file), "-o", "json").out)["raft"] == before["raft"]


def test_insecure_is_shown_only_if_it_is_set(kvstore, tmp_path, monkeypatch):
    shown, file = kvstore("node", "show-config").text.replace("127.0.0.1", "10.0.0.1"), tmp_path / "n1.toml"
    assert "insecure" not in shown
    file.write_text(shown)
    assert "is beyond loopback" in kvstore("node", "check-config", str(file)).err
    with monkeypatch.context() as patched:
        patched.setenv("KVSTORE_NODE_INSECURE", "true")
        assert "is valid" in kvstore("node", "check-config", str(file)).text
    file.write_text(f"insecure = true\n{shown}")
    assert "is valid" in kvstore("node", "check-config", str(file)).text
    assert parse_config(kvstore("node", "show-config", str(file)).text, "shown").insecure


def test_a_wrong_configuration_names_file_key_and_form(kvstore: CommandLine, tmp_path: Path) -> None:
    file = tmp_path / "n1.toml"
    file.write_text(kvstore("node", "show-config").text.replace("heartbeat_ms = 100", 'heartbeat_ms = "often"'))
    for verb in (["check-config", str(file)], ["run", "--config", str(file)], ["show-config", str(file)]):
        run = kvstore("node", *verb)
        assert run.code == 2
        assert f"{file}: raft.heartbeat_ms: expected an integer" in run.err


def test_run_needs_a_configuration(kvstore: CommandLine) -> None:
    run = kvstore("node", "run")
    assert run.code == 2
    assert "node run needs --config FILE" in run.err


def test_run_ends_with_the_nodes_exit_code(
    kvstore: CommandLine, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    from kvstore.server import main

    file = tmp_path / "n1.toml"
    file.write_text(kvstore("node", "show-config").text)
    seen: list[Any] = []
    monkeypatch.setattr(main, "run", lambda config, frontend: seen.append(config) or 7)
    run = kvstore("node", "run", "--config", str(file))
    assert (run.code, run.out) == (7, b"")
    assert seen[0].node.id == "n1"


def test_verify(kvstore: CommandLine, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    found = VerifyReport(tmp_path)
    found.rows.update({"values": 1200, "ballots": 9})
    found.size_bytes = 4096
    monkeypatch.setattr("kvstore.cli.verbs.nodes.verify_directory", lambda folder: found)
    sound = kvstore("node", "verify", str(tmp_path))
    assert (sound.code, sound.text) == (
        0, f"{tmp_path}: unknown node, 4 KiB: 9 ballots, 1,200 values\nOK: no problems found\n"
    )  # fmt: skip
    found.add("group 3", "log entry 7 is missing")
    damaged = kvstore("node", "verify", str(tmp_path))
    assert damaged.code == 1
    assert damaged.text.endswith("  group 3: log entry 7 is missing\n1 problem found\n")
    document = json.loads(kvstore("node", "verify", str(tmp_path), "-o", "json").out)
    assert (document["sound"], document["findings"]) == (
        False,
        [{"place": "group 3", "problem": "log entry 7 is missing"}],
    )


def test_verify_of_something_else(kvstore: CommandLine, tmp_path: Path) -> None:
    run = kvstore("node", "verify", str(tmp_path))
    assert "is not a data directory" in run.err
    assert run.code == 2


def test_a_misspelt_variable_is_refused_like_a_misspelt_setting(kvstore, tmp_path, monkeypatch):
    file = tmp_path / "n1.toml"
    file.write_text(kvstore("node", "show-config").text)
    monkeypatch.setenv("KVSTORE_NODE_TLS_CRT", "node.pem")
    refused = kvstore("node", "check-config", str(file))
    assert refused.code == 2 and "did you mean KVSTORE_NODE_TLS_CERT?" in refused.err


def test_any_text_survives_the_shown_configuration(kvstore, tmp_path):
    file = tmp_path / "n1.toml"
    file.write_text(kvstore("node", "show-config").text.replace('"./n1"', r'"/a\u007f\u001b\"\\b"'))
    assert tomllib.loads(kvstore("node", "show-config", str(file)).text)["node"]["data"] == '/a\x7f\x1b"\\b'


def test_no_line_that_starts_a_node_can_bootstrap_a_cluster(kvstore, tmp_path):
    run = kvstore("node", "run", "--config", str(tmp_path / "n1.toml"), "--bootstrap")
    assert run.code == 2 and "kvstore node bootstrap --config FILE" in run.err


def test_a_bootstrap_with_the_file_of_a_node_leaves_the_request_in_its_directory(kvstore, tmp_path):
    file = tmp_path / "n1.toml"
    file.write_text(kvstore("node", "show-config").text)
    assert kvstore("node", "bootstrap", "--config", str(file)).code == 0
    assert (tmp_path / "n1" / "bootstrap").exists()


def test_a_bootstrap_needs_a_list_whose_nodes_answer(kvstore):
    assert "needs the list of the nodes" in kvstore("node", "bootstrap").err

    with socket.socket() as unanswered:
        unanswered.bind(("127.0.0.1", 0))
        client_port = unanswered.getsockname()[1] - 200
        run = kvstore("node", "bootstrap", "--peers", f"db1=127.0.0.1:{client_port}", "--wait", "0")
    assert run.code != 0
    assert "no answer from db1" in run.err and "Nothing was bootstrapped" in run.err

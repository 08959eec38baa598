"""Deep nesting and numbers of thousands of digits exceed limits of Python's parsers. The errors are still ours."""

import pytest

from chaos.readers import MalformedHistory, read_history
from kvstore.client.arguments.config import parse_url, read_config_file
from kvstore.core.errors import ConfigError, Corruption, KvError
from kvstore.node.config.variables import settings_in
from kvstore.server.config_file import read_config
from kvstore.server.storage.data_directory import read_manifest

LONG = "9" * 5_000
DEEP = "[" * 100_000 + "]" * 100_000
extremes = pytest.mark.parametrize("text", [LONG, DEEP], ids=["long", "deep"])


@extremes
def test_configuration(text, tmp_path):
    file = tmp_path / "a.toml"
    file.write_text(f"a = {text}")
    for read in (read_config_file, read_config):
        with pytest.raises(ConfigError, match="TOML"):
            read(file)
    with pytest.raises(ConfigError, match="list of tables"):
        settings_in({"KVSTORE_NODE_CLUSTER_NODES": text})


@pytest.mark.parametrize("start", ["kv://db:", "kv://db/?read=", "kv://db/?timeout="])
def test_urls(start):
    with pytest.raises(KvError):
        parse_url(start + LONG)


@extremes
def test_a_manifest(text, tmp_path):
    (tmp_path / "manifest.json").write_text(f'{{"a": {text}}}')
    with pytest.raises(Corruption):
        read_manifest(tmp_path)


@extremes
@pytest.mark.parametrize("form", ['{"type": %s}', '{"a": 1}\n{"a": %s}', "{:type :ok, :value %s}"])
def test_histories(text, form):
    with pytest.raises(MalformedHistory):
        read_history(form % text)

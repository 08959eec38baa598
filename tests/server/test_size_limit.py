"""The size limit of a node can follow its volume."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from kvstore.node.config import GIB, TIB, NodeConfig, StorageConfig
from kvstore.server.opening import open_runtime


@pytest.mark.parametrize(
    ("setting", "volume", "limit"), [(0, TIB, TIB), (0, 99 * TIB, 16 * TIB), (0, GIB // 2, GIB), (GIB, TIB, GIB)]
)
async def test_a_limit_of_zero_is_the_size_of_the_volume(tmp_path, monkeypatch, setting, volume, limit):
    monkeypatch.setattr("shutil.disk_usage", lambda path: SimpleNamespace(total=volume, free=volume))
    config = replace(NodeConfig.single(str(tmp_path)), storage=StorageConfig(map_bytes_max=setting))
    runtime = open_runtime(config)
    await runtime.close()
    assert runtime.config.storage.map_bytes_max == limit

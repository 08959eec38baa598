"""Programs that import public names from the modules of past releases keep working."""

import subprocess
import sys
from importlib import import_module

import pytest

import kvstore

RELEASED = {
    "AsyncClient": "kvstore.client.async_client",
    "AsyncLock": "kvstore.client.async_lock",
    "AsyncSession": "kvstore.client.async_session",
    "AsyncSpace": "kvstore.client.async_space",
    "AsyncTransaction": "kvstore.client.transactions.async_transaction",
    "Client": "kvstore.client.client",
    "Consistency": "kvstore.client.options",
    "Event": "kvstore.client.results",
    "Lock": "kvstore.client.lock",
    "LostValue": "kvstore.client.lost_values",
    "OperationId": "kvstore.core.ids",
    "Record": "kvstore.client.records",
    "Session": "kvstore.client.session",
    "Space": "kvstore.client.space",
    "Transaction": "kvstore.client.transactions.transaction",
    "Version": "kvstore.core.versions",
    "connect": "kvstore.client.client",
    "discover": "kvstore.client.discovery",
    "merge_function": "kvstore.core.merge_functions.functions",
    "timeout": "kvstore.client.deadlines",
}


@pytest.mark.parametrize(("name", "module"), RELEASED.items())
def test_a_released_path_gives_the_same_object(name: str, module: str) -> None:
    assert getattr(import_module(module), name) is getattr(kvstore, name)


def test_faults_keep_the_path_that_the_manual_showed():
    program = "from kvstore.sim import faults; from kvstore.faults import Crash; assert faults.Crash is Crash"
    subprocess.run([sys.executable, "-c", program], check=True)


def test_a_former_module_can_be_the_first_import() -> None:
    program = "from kvstore.client.client import Client; import kvstore; assert Client is kvstore.Client"
    subprocess.run([sys.executable, "-c", program], check=True)


def test_an_unknown_module_is_still_an_error() -> None:
    with pytest.raises(ModuleNotFoundError, match=r"kvstore\.client\.nonsense"):
        import_module("kvstore.client.nonsense")

"""Sends the clients that an application creates without an address to the cluster of its test."""

from typing import Any, Final

from pytest import MonkeyPatch

from kvstore.client import config
from kvstore.client.aio.client import AsyncClient
from kvstore.client.sync.client import Client
from kvstore.testing.cluster import Cluster

SIMULATED_ADDRESS: Final = "kv-sim.invalid:7401"
"""No host has this name, so a child process fails instead of reaching another cluster."""
_OTHER_CLUSTER: Final = ("PROFILE", "KEYSPACE", "ZONE", "USER", "PASSWORD", "PASSWORD_FILE", "TOKEN")
"""The variables that a developer may have set for another cluster."""


def redirect_to_url(patch: MonkeyPatch, url: str) -> None:
    """Set KVSTORE_URL, which child processes inherit, and ignore the default profile."""
    patch.setenv("KVSTORE_URL", url)
    for name in _OTHER_CLUSTER:
        patch.delenv(f"KVSTORE_{name}", raising=False)
    read = config.read_config_file
    patch.setattr(config, "read_config_file", lambda path: config.ConfigFile(profiles=read(path).profiles))


def redirect_to_simulation(patch: MonkeyPatch, cluster: Cluster) -> None:
    """Patch the constructors of the clients, because the application may have imported their names already."""
    redirect_to_url(patch, f"kv://{SIMULATED_ADDRESS}")
    real_init = Client.__init__
    real_async_init = AsyncClient.__init__

    def init(self: Client, url: str | config.Target | None = None, **options: Any) -> None:
        if keyspace := _simulated_keyspace(url, options):
            simulated = cluster.client(**options | {"keyspace": keyspace})
            self._begin(simulated._inner, simulated._thread)
        else:
            real_init(self, url, **options)

    def async_init(self: AsyncClient, url: str | config.Target | None = None, **options: Any) -> None:
        if keyspace := _simulated_keyspace(url, options):
            vars(self).update(vars(cluster.async_client(**options | {"keyspace": keyspace})))
        else:
            real_async_init(self, url, **options)

    patch.setattr(Client, "__init__", init)
    patch.setattr(AsyncClient, "__init__", async_init)


def _simulated_keyspace(url: str | config.Target | None, options: dict[str, Any]) -> str | None:
    """Return the keyspace of a client with these arguments; None if they name another cluster or transport."""
    target = config.target_of(url)
    if "link" in options or target.endpoints != (SIMULATED_ADDRESS,):
        return None
    return options.get("keyspace") or target.keyspace

"""Runs a script as root of its own network, mounts and processes. All of them end with the script."""

import os
import shutil
import subprocess

import pytest


def run_in_private_system(shell, script, prepare="true"):
    """Return the output. `shell` is an ExampleRunner. Skips the test if the system does not allow `prepare`."""
    if not (shutil.which("unshare") and shutil.which("ip")):
        pytest.skip("needs unshare and ip")
    words = ["unshare", "--net", "--pid", "--kill-child", "--mount-proc"]
    if os.geteuid() != 0:
        words.append("--map-root-user")
    done = subprocess.run(
        [*words, "bash", "-ec", f"ip link set lo up\n{prepare}\necho PREPARED\n{script}"],
        cwd=shell.home,
        env=shell.environment,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )
    if "PREPARED\n" not in done.stdout:
        pytest.skip(f"cannot prepare the namespaces: {done.stdout}")
    assert done.returncode == 0, done.stdout
    return done.stdout

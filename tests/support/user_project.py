"""Runs pytest with the plugin of kvstore in the folder of an application."""

import subprocess
import sys

from kvstore.local.cluster import environment


def run_pytest(project, *options):
    command = [sys.executable, "-m", "pytest", "-W", "error", "--strict-markers", "-p", "kvstore.testing.plugin"]
    alone = environment() | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    done = subprocess.run(
        [*command, "--rootdir", ".", *options], cwd=project, env=alone, capture_output=True, text=True, check=False
    )
    return done.stdout + done.stderr

"""The guard forbids sources of nondeterminism during a simulation, and restores them afterwards."""

import os
import random
import socket
import threading
import time
import uuid

import pytest

from chaos.simulation.determinism_guard import FORBIDDEN, NondeterministicCall, forbid_nondeterminism
from chaos.simulation.run import run_seed


def test_clocks_randomness_threads_and_sockets_are_forbidden() -> None:
    with forbid_nondeterminism():
        for look in (time.time, time.monotonic, time.time_ns, random.random, uuid.uuid4, socket.socket):
            with pytest.raises(NondeterministicCall):
                look()
        with pytest.raises(NondeterministicCall):
            os.urandom(8)
        with pytest.raises(NondeterministicCall):
            random.choice([1, 2])
        with pytest.raises(NondeterministicCall):
            threading.Thread(target=print).start()


def test_all_functions_are_restored_afterwards() -> None:
    before = [getattr(owner, name) for owner, name in FORBIDDEN]
    with pytest.raises(ZeroDivisionError), forbid_nondeterminism():
        raise ZeroDivisionError
    assert [getattr(owner, name) for owner, name in FORBIDDEN] == before
    assert time.time() > 0


def test_seeded_generators_are_allowed() -> None:
    with forbid_nondeterminism():
        assert random.Random("7").random() == random.Random("7").random()


def test_a_whole_run_makes_no_forbidden_call() -> None:
    with forbid_nondeterminism():
        assert run_seed(3, seconds=3).check != "no simulator error"

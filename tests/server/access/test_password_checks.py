"""The cache and the queue of password checks. Hashes are cheap here, and counted."""

import asyncio
from contextlib import suppress

import pytest

from kvstore.core.errors import Overloaded
from kvstore.server.access import password_checks, passwords
from kvstore.server.access.password_checks import QUICK_GUESSES_MAX, WAITING_MAX, PasswordChecks
from kvstore.server.access.passwords import hash_password

STORED = hash_password("right", n=2)


@pytest.fixture
def hashed(monkeypatch):
    """The passwords that were hashed, in order."""
    seen, scrypt = [], passwords._scrypt
    monkeypatch.setattr(passwords, "SCRYPT_N", 2)
    monkeypatch.setattr(passwords, "_scrypt", lambda password, *rest: seen.append(password) or scrypt(password, *rest))
    return seen


async def test_equal_attempts_share_one_hash_until_the_password_changes(hashed):
    checks = PasswordChecks()
    for _ in range(2):
        attempts = [checks.check("ada", password, STORED, "a") for password in ("right", "wrong") * 50]
        assert await asyncio.gather(*attempts) == [True, False] * 50
    assert await checks.check("ada", "right", STORED, "another host")
    assert hashed == ["right", "wrong"]
    assert not await checks.check("ada", "right", hash_password("new", n=2), "a")


async def test_an_unknown_user_costs_a_hash_like_a_wrong_password(hashed):
    assert not await PasswordChecks().check("eve", "guess", None, "a")
    assert hashed == ["guess"]


@pytest.mark.parametrize(("name", "host"), [("ada", "other host"), ("root", "a")])
@pytest.mark.detects("valid-logins-go-before-a-flood")
async def test_a_valid_client_goes_before_a_flood(hashed, name, host):
    checks = PasswordChecks()
    flood = [checks.check(name, f"guess {number}", STORED, host) for number in range(100)]
    *refused, valid = await asyncio.gather(*flood, checks.check("ada", "right", STORED, "a"), return_exceptions=True)
    assert valid is True and hashed[0] == "right" and len(hashed) == WAITING_MAX
    assert {type(each) for each in refused} == {bool, Overloaded}


async def test_the_cache_does_not_answer_many_guesses_of_new_hosts(hashed, monkeypatch):
    checks = PasswordChecks()
    await checks.check("ada", "right", STORED, "known")
    for number in range(QUICK_GUESSES_MAX + 1):
        await checks.check("ada", f"guess {number}", STORED, "new")
    hashed.clear()
    assert await checks.check("ada", "right", STORED, "known") and not hashed
    assert await checks.check("ada", "right", STORED, "new") and hashed == ["right"]
    monkeypatch.setattr(password_checks, "MISSES_KEPT_S", 0)
    assert await checks.check("ada", "right", STORED, "later") and hashed == ["right"]


async def test_a_client_that_disconnects_does_not_cancel_the_check_of_another(hashed):
    checks = PasswordChecks()
    first, second = (asyncio.ensure_future(checks.check("ada", "right", STORED, "a")) for _ in range(2))
    await asyncio.sleep(0)
    first.cancel()
    assert await second


async def test_a_login_works_again_after_no_thread_could_be_started(hashed, monkeypatch):
    async def no_thread(_):
        raise RuntimeError("can't start new thread")

    checks = PasswordChecks()
    with monkeypatch.context() as patch, pytest.raises(Overloaded):
        patch.setattr(asyncio, "to_thread", no_thread)
        await asyncio.wait_for(checks.check("ada", "right", STORED, "a"), 10)
    assert await checks.check("ada", "right", STORED, "a")


@pytest.mark.parametrize("users", [1, 3 * WAITING_MAX])
async def test_a_fleet_with_correct_passwords_costs_one_hash_for_each_user(hashed, users):
    checks = PasswordChecks()

    async def log_in(number):
        while True:
            with suppress(Overloaded):
                return await checks.check(f"user{number % users}", "right", STORED, f"host {number}")
            await asyncio.sleep(0)

    assert all(await asyncio.gather(*map(log_in, range(200))))
    assert len(hashed) == users


async def test_retries_of_a_refused_login_do_not_turn_the_cache_off(hashed, monkeypatch):
    checks = PasswordChecks()
    with monkeypatch.context() as patch:
        patch.setattr(password_checks, "WAITING_MAX", 0)
        for number in range(2 * QUICK_GUESSES_MAX):
            with pytest.raises(Overloaded):
                await checks.check("ada", "right", STORED, f"host {number}")
            await asyncio.sleep(0)
    assert all([await checks.check("ada", "right", STORED, host) for host in "abc"])
    assert hashed == ["right"]


async def test_hosts_with_an_outdated_password_do_not_delay_the_others(hashed):
    checks = PasswordChecks()
    given = ["old"] * 100 + ["right"] * 100
    results = await asyncio.gather(*(checks.check("ada", each, STORED, str(host)) for host, each in enumerate(given)))
    assert results == [False] * 100 + [True] * 100
    assert hashed == ["old", "right"]

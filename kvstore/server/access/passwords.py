"""Hashes of passwords and tokens.

A password is hashed with scrypt, which takes about 0.1 s: never on the event loop. A token is random, so SHA-256 is
enough.
"""

import hashlib
import hmac
import secrets
from typing import Final

from kvstore.access.state import PasswordHash
from kvstore.access.tokens import token_id
from kvstore.core.errors import InvalidRequest

SCRYPT_N = 1 << 15
SCRYPT_R = 8
SCRYPT_P = 1
"""The cost of new hashes: 32 MiB of memory."""
PASSWORD_BYTES_MAX: Final = 1024


def secret_bytes(secret: str) -> bytes:
    """Return UTF-8. Bytes that were decoded with surrogate escapes are restored."""
    try:
        return secret.encode("utf-8", "surrogateescape")
    except UnicodeEncodeError:
        return secret.encode("utf-8", "surrogatepass")


def check_new_password(password: str) -> None:
    """Raise InvalidRequest unless a user can have this password."""
    if not 0 < len(secret_bytes(password)) <= PASSWORD_BYTES_MAX:
        raise InvalidRequest(f"a password has 1 to {PASSWORD_BYTES_MAX} bytes")
    if token_id(password):
        raise InvalidRequest("a token cannot be set as a password")


def hash_password(password: str, n: int = 0) -> PasswordHash:
    """Hash a password with a new salt. `n` replaces SCRYPT_N."""
    salt = secrets.token_bytes(16)
    cost = (n or SCRYPT_N, SCRYPT_R, SCRYPT_P)
    return PasswordHash(salt, _scrypt(password, salt, *cost), *cost)


def is_password(password: str, stored: PasswordHash | None) -> bool:
    """Return whether the password has this hash. Without a hash it takes as long."""
    if stored is None:
        hash_password(password)
        return False
    return hmac.compare_digest(_scrypt(password, stored.salt, stored.n, stored.r, stored.p), stored.digest)


def _scrypt(password: str, salt: bytes, n: int, r: int, p: int) -> bytes:
    return hashlib.scrypt(secret_bytes(password), salt=salt, n=n, r=r, p=p, maxmem=1 << 30, dklen=32)


def hash_token(token: str) -> bytes:
    return hashlib.sha256(secret_bytes(token)).digest()

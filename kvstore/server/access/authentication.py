"""Authentication: finds the user that credentials prove."""

from dataclasses import dataclass, field


@dataclass(frozen=True, slots=True)
class Credentials:
    """What a client presents. All fields are empty if it presents nothing."""

    user: str = ""
    password: str = field(default="", repr=False)
    token: str = field(default="", repr=False)
    certificate_name: str = ""
    """The name in a client certificate that TLS has verified."""

"""The demo's data: every character that Python's unicodedata has a name for, imported while nodes fail."""

import asyncio
import json
import sys
import unicodedata
from collections.abc import Iterator, Mapping
from itertools import islice
from typing import Any, Final

from chaos.runner.recording_client import CallResult, RecordingClient
from chaos.workloads.unique_keys import UniqueKeys
from chaos.workloads.workload import LEADER, WorkloadConfig
from kvstore.client.arguments.config import KEYSPACE_DEFAULT

GENERATED_PREFIXES: Final = ("CJK UNIFIED IDEOGRAPH-", "CJK COMPATIBILITY IDEOGRAPH-", "HANGUL SYLLABLE ")
"""Prefixes of generated names, which are skipped: about a hundred thousand."""
CHUNK: Final = 100
"""Number of names that a client writes at once."""
WELL_KNOWN: Final = "SNOWMAN"


def named_characters() -> Iterator[tuple[str, str]]:
    """Yield name and character, in the order of the code points; 33,513 with Unicode 14 (Python 3.11)."""
    for number in range(sys.maxunicode + 1):
        character = chr(number)
        name = unicodedata.name(character, "")
        if name and not name.startswith(GENERATED_PREFIXES):
            yield name, character


def encode_character(character: str) -> str:
    """Return the value stored under a character's name."""
    facts = {
        "character": character,
        "code": f"U+{ord(character):04X}",
        "category": unicodedata.category(character),
        "numeric": unicodedata.numeric(character, None),
        "decomposition": unicodedata.decomposition(character),
    }
    return json.dumps({name: value for name, value in facts.items() if value not in (None, "")}, ensure_ascii=False)


class Names(UniqueKeys):
    """Imports as many names as time allows; no acknowledged one may be lost."""

    name = "names"
    about = "the names of all characters are imported: none is lost"
    modes = (LEADER,)
    clients = 4
    pause_s = 0.25

    def __init__(self, config: WorkloadConfig) -> None:
        super().__init__(config)
        self._rows = named_characters()
        self._failed: list[tuple[str, str]] = []

    @property
    def keyspace(self) -> str:
        """The default keyspace, which clients use if they name none."""
        return KEYSPACE_DEFAULT

    @property
    def settings(self) -> Mapping[str, Any]:
        """No settings: the default keyspace exists already."""
        return {}

    async def begin(self, me: RecordingClient) -> None:
        """Import the well-known character, which is read before its turn would come."""
        await self._import(me, (WELL_KNOWN, unicodedata.lookup(WELL_KNOWN)))

    async def turn(self, me: RecordingClient) -> None:
        """Import a chunk of names. The client sends one message per partition."""
        chunk = [*self._failed, *islice(self._rows, CHUNK)]
        self._failed = []
        await asyncio.gather(*(self._import(me, row) for row in chunk))

    async def _import(self, me: RecordingClient, row: tuple[str, str]) -> None:
        """Write one name; if that fails, it is repeated in the next turn."""
        name = row[0]
        value = encode_character(row[1])

        async def write() -> CallResult:
            receipt = (await me.db.write(name, value.encode())).receipt
            return CallResult(receipt.repeated, receipt)

        if await me.call("put", name, value, write()) is None:
            self._failed.append(row)
        else:
            self._keys.append(name)

"""Hints for commands and options of other stores that have no exact translation. The others are in `aliases.py`."""

import re
from collections.abc import Sequence

from kvstore.cli.lexer import Word, quote
from kvstore.core.shell_words import shell_word

_SPLIT = ("NAME", "keyspace alter NAME --partitions N", "")
_QUEUE = ("KEY VALUE", "put KEY:1 VALUE", "a key for each element; watch --group hands them to workers")
EQUIVALENTS = {
    "bgsave": ("", "export --to FILE", ""),
    "cas": ("KEY OLD NEW", "put KEY NEW --if-version VERSION", "get KEY --meta shows the value and its version"),
    "consistency": ("", "help levels", "--read, --write and --acks set them for a command, and \\cl for the shell"),
    "decrby": ("KEY N", "increment KEY -N", ""),
    "delete": ("", "del KEY...", "keyspace drop NAME deletes a keyspace"),
    "elect": ("NAME", "lock NAME -- COMMAND", "runs the command while this process is the leader"),
    "endpoint": ("", "status", ""),
    "exists": ("KEY", "get KEY", "exit status 3 if there is no such key"),
    "flushall": ("", "del --all", "it empties one keyspace"),
    "flushdb": ("", "del --all", "or, to delete the keys with a prefix: del --prefix P"),
    "hget": ("KEY", "hash KEY", "shows all fields"),
    "hincrby": ("KEY NAME N", "increment KEY N --field NAME", ""),
    "incrby": ("KEY N", "increment KEY N", ""),
    "keys": ("", "scan --keys", "with a prefix: scan user: --keys"),
    "keyspace grow": _SPLIT,
    "keyspace resize": _SPLIT,
    "keyspace split": _SPLIT,
    "lease": ("", "put KEY VALUE --ttl SECONDS", "a time to live is set together with the value"),
    "list": ("PREFIX", "scan PREFIX --keys", ""),
    "local console": ("", "local status", "open the http address of any node in a browser"),
    "lpush": _QUEUE,
    "member": ("", "cluster members", "also: cluster leave, cluster replace"),
    "mset": ("KEY VALUE", "put KEY VALUE", "once for each key; import reads many keys from a file"),
    "pexpire": ("KEY MS", "expire KEY 500ms", "a duration has a unit"),
    "publish": ("KEY VALUE", "put KEY VALUE", "watch shows it"),
    "psubscribe": ("", "watch", "or, for the keys with a prefix: watch --prefix P"),
    "repair": ("KEY", "get KEY --read all -v", "a leaderless read repairs its key, and cluster repair all keys"),
    "rpush": _QUEUE,
    "save": ("", "export --to FILE", ""),
    "select": ("", "scan", "-k NAME chooses a keyspace; in the shell also: use NAME"),
    "setex": ("KEY SECONDS VALUE", "put KEY VALUE --ttl SECONDS", ""),
    "setnx": ("KEY VALUE", "put KEY VALUE --if-absent", ""),
    "sismember": ("KEY", "members KEY", "shows all members"),
    "snapshot": ("", "export --to FILE", ""),
    "subscribe": ("", "watch", "or, for the keys with a prefix: watch --prefix P"),
    "tracing": ("", "get KEY -v", "-v tells how a request was served; a shell that is started with it always does"),
    "zadd": ("KEY SCORE MEMBER", "put KEY:SCORE:MEMBER ''", "keys are in order; write scores with a fixed width"),
}
"""By command: its arguments, the command of kvstore that has the same purpose, and a remark. `...` are all others."""

OPTIONS = {
    "--bootstrap": "leave it out; for a new cluster, run once: kvstore node bootstrap --config FILE, or --peers HOSTS",
    "--endpoints": "-c kv://HOST:PORT names the cluster",
    "--escape-formulas": "formulas in CSV are always escaped: leave the option out, or see --keep-formulas",
    "--from-key": "scan --from KEY lists keys from one on",
    "--keys-only": "scan PREFIX --keys lists keys",
    "--lease": "put KEY VALUE --ttl 60 writes a key that expires",
    "--overwrite": "put KEY VALUE --replace overwrites a key in every mode",
    "--prefix": "scan PREFIX lists the keys with a prefix",
    "--print-value-only": "get KEY prints only the value",
    "--rev": "--as-of VERSION reads an older state",
}
"""Options of other tools, and what has the same purpose. They are looked up where a verb has no such option."""

EMPTY_WORDS = {
    "--prefix": "For all keys, write --all.",
    "--from": "To begin at the first key, leave it out.",
    "--hub": "For no hub, leave it out of keyspace create, or give --no-hub to keyspace alter.",
}
"""What to write in place of an option with an empty value, if it takes more than to leave it out."""

SET_OPTIONS = {"ex": "--ttl {}s", "px": "--ttl {}ms", "nx": "--if-absent"}
"""Options of Redis' SET and those of put."""


def hint_for(words: Sequence[str]) -> str:
    """Return the command of kvstore to use in place of an unknown one, with the arguments given; else an empty string.

    >>> hint_for(["incrby", "visits", "3"])
    'use: kvstore increment visits 3'
    """
    if not words or words[0].lower() not in EQUIVALENTS:
        return ""
    names, command, remark = EQUIVALENTS[words[0].lower()]
    quoted = list(map(_quoted, words[1:]))
    given = dict(zip(names.split(), quoted, strict=False))
    if "..." in given:
        given["..."] = " ".join(quoted[names.split().index("...") :])
    line = re.sub(r"[A-Z]+|\.\.\.", lambda word: given.get(word[0], word[0]), command)
    return f"use: kvstore {line}" + (f"   ({remark})" if remark else "")


def hint_for_set(words: Sequence[str]) -> str:
    """Return the `put` that does what SET of Redis does; `set` of kvstore is about sets of elements.

    >>> hint_for_set(["greeting", "hello", "EX", "60"])
    'set is for sets; to write a value: kvstore put greeting hello --ttl 60s'
    """
    key, value, *rest = map(_quoted, words)
    options = []
    waiting = iter(rest)
    for word in waiting:
        option = SET_OPTIONS.get(word.lower(), "")
        options.append(option.format(next(waiting, "")) if "{}" in option else option)
    return " ".join(["set is for sets; to write a value: kvstore put", key, value, *filter(None, options)])


def _quoted(word: str) -> str:
    """Quote a word of the shell for the shell, and one of the command line for the system shell."""
    return quote(word.data) if isinstance(word, Word) else shell_word(word)

"""The lowest package, which all others use: ids, errors, limits and text. It has no I/O, clock or randomness.

ids.py                ids, terms, indexes and instants, each of its own type
ranges.py             key ranges
claims.py             the prefixes whose keys only a layer may write
limits.py             limits that nodes and clients share
format_levels.py      which rows and log entries a cluster may write; installers of past releases import this path
errors.py             all errors, and whether the write may have happened
write_status.py       whether a write was executed, and if not, why
request_failures.py   confines an unexpected exception to its request
nesting.py            decodes MessagePack whose surplus fields are nested deeply
mode_names.py         other names of the replication modes
staged_names.py       the names of hidden keyspaces
text_format.py        bytes and names in messages; durations, sizes and paths as text
shell_words.py        users' text as a word of advice for the system's shell
recovery_advice.py    what to do about a node that is down, damaged or empty
token_text.py         the text form of tokens and cursors
quoted_words.py       splits a line into words as redis-cli does
"""

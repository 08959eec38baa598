"""Transactions without times: text, and two binary forms built here byte by byte."""

import struct

import pytest

from chaos.readers import MalformedHistory, read_history
from chaos.readers.sessions import read_cobra, read_dbcop


def test_text_by_session_and_transaction() -> None:
    reading = read_history("w(1,0,0,0)\nr(1,0,1,1)\nr(2,0,1,1)\nw(2,5,1,2)\n")
    result = [(operation.process, operation.output) for operation in reading.operations]
    assert result == [("0", (("w", 1, 0),)), ("1", (("r", 1, 0), ("r", 2, None))), ("1", (("w", 2, 5),))]
    assert reading.lines == (1, 2, 4)


def test_text_with_a_strange_line_is_refused() -> None:
    with pytest.raises(MalformedHistory, match="line 2: not r or w"):
        read_history("w(1,0,0,0)\nx(1,0,0,0)\n")


def dbcop(*sessions: list[tuple[list[tuple[bool, int, int, bool]], bool]]) -> bytes:
    content = struct.pack("<5q", 1, 2, 3, 4, 5) + b"".join(
        struct.pack("<q", len(t)) + t for t in (b"info", b"", b"end")
    )
    content += struct.pack("<q", len(sessions))
    for session in sessions:
        content += struct.pack("<q", len(session))
        for events, committed in session:
            content += struct.pack("<q", len(events)) + b"".join(struct.pack("<?qq?", *event) for event in events)
            content += struct.pack("<?", committed)
    return content


def test_dbcop_leaves_out_what_did_not_happen() -> None:
    content = dbcop([([(True, 1, 7, True), (False, 2, 0, True), (True, 3, 9, False)], True), ([], False)], [([], True)])
    result = [(operation.process, operation.output) for operation in read_dbcop(content).operations]
    assert result == [("0", (("w", 1, 7), ("r", 2, None))), ("1", ())]
    with pytest.raises(MalformedHistory, match="dbcop"):
        read_dbcop(content[:-5])


def test_cobra_compares_the_numbers_of_writes() -> None:
    one = b"S" + struct.pack(">q", 1) + b"W" + struct.pack(">qqq", 70, 5, 99) + b"C" + struct.pack(">q", 1)
    other = b"S" + struct.pack(">q", 2) + b"R" + struct.pack(">qqqq", 1, 70, 5, 99)
    other += b"R" + struct.pack(">qqqq", 0xBEBEEBEE, 0xBEBEEBEE, 6, 0) + b"C" + struct.pack(">q", 2)
    result = [(operation.process, operation.output) for operation in read_cobra([one, other]).operations]
    assert result == [("0", (("w", 5, 70),)), ("1", (("r", 5, 70), ("r", 6, None)))]
    for length in range(1, len(one)):
        with pytest.raises(MalformedHistory, match="ends in the middle"):
            read_cobra([one[:length]])
    with pytest.raises(MalformedHistory, match="S, W, R and C"):
        read_cobra([b"X"])

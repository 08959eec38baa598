"""What is on disks and on the wire keeps its names, whatever the source calls it.

Classes may move, get another name and gain fields. To rename a field that is encoded by name, declare it with
`msgspec.field(name="former")`. To rename a class whose tag is its name, declare it with `tag="Former"`.
"""

import re
from pathlib import Path

import pytest

from tests.upgrade.encoded_names import declarations

PINNED = (Path(__file__).parent / "data" / "encoded_names.pinned").read_text("utf-8").splitlines()


def test_all_encoded_names_are_still_there():
    lost = lost_declarations(PINNED, declarations())
    assert not lost, "no class is encoded like these any more:\n" + "\n".join(lost)


@pytest.mark.parametrize(
    ("before", "after", "is_allowed"),
    [
        ("object A - x y", "object B - y z x", True),
        ("object A - x y", "object A - x z", False),
        ("object A type=A x", "object B type=B x", False),
        ("array A - x:int y:int", "array B - x:int z:int w:str", True),
        ("array A - x:int y:int", "array A - y:int x:int", False),
        ("array A - x:int y:int", "array A - x:int", False),
        ("enum A - X=1 Y=2", "enum B - Z=1 Y=2 W=3", True),
        ("enum A - X=1 Y=2", "enum A - Y=1 X=2", False),
        ("enum A - X=x", "enum A - Z=z", False),
        ("admin A", "admin B", False),
        ("proto A.x 1", "proto A.x 2", False),
    ],
)
def test_only_what_keeps_the_encoding_is_allowed(before, after, is_allowed):
    assert lost_declarations([before], [after]) == ([] if is_allowed else [before])


def test_another_class_with_the_same_fields_does_not_hide_a_loss():
    assert lost_declarations(["object A - x", "object B - x"], ["object A - y", "object B - x z"]) == ["object A - x"]


def lost_declarations(pinned, present):
    """Return the pinned lines without a successor. A present line succeeds only one, preferably one of its name."""
    lost = sorted(set(pinned) - set(present), key=len, reverse=True)
    unused = sorted(set(present) - set(pinned), key=len)
    for may_be_renamed in (False, True):
        for old in list(lost):
            candidates = (new for new in unused if may_be_renamed or new.split()[1] == old.split()[1])
            successor = next((new for new in candidates if keeps_encoding(old, new)), None)
            if successor is not None:
                lost.remove(old)
                unused.remove(successor)
    return lost


def keeps_encoding(old, new):
    form = old.split()[0]
    if form in ("admin", "proto") or form != new.split()[0]:
        return False

    old_tag, *old_members = old.split()[2:]
    new_tag, *new_members = new.split()[2:]
    if old_tag != new_tag:
        return False
    if form == "object":
        return set(old_members) <= set(new_members)

    # The names of these members are not encoded. But a name that remains must still stand for the same thing.
    before, after = encodings_by_name(form, old_members), encodings_by_name(form, new_members)
    return set(before.values()) <= set(after.values()) and all(
        before[name] == after[name] for name in before.keys() & after
    )


def encodings_by_name(form, members):
    """Return the value of each member of an enum, or the index and type of each field of an array."""
    pairs = [re.split("[:=]", member, maxsplit=1) for member in members]
    return {name: detail if form == "enum" else (index, detail) for index, (name, detail) in enumerate(pairs)}

"""Configured merge functions: tried in separate processes, and admitted or rejected with the reason."""

import sys
from collections.abc import Iterator
from importlib.metadata import EntryPoint, EntryPoints

import pytest

from kvstore.core.errors import ConfigError
from kvstore.server import merge_functions
from kvstore.server.merge_functions import admit, find_all, find_by_name, load, run_trials

MODULE = '''
import itertools, os
import kvstore

CARTS = [{"milk": 1}, {"milk": 2, "tea": 1}]

@kvstore.merge_function("cart", form="json", samples=CARTS)
def cart(one, other):
    return {key: max(one.get(key, 0), other.get(key, 0)) for key in one | other}

@kvstore.merge_function("cart", version="1.10", form="json", samples=CARTS)
def later(one, other):
    return cart(one, other)

@kvstore.merge_function("cart", version="1.9", form="json", samples=CARTS)
def newest_wins(one, other):
    return one | other

@kvstore.merge_function("first-hashed", form="text", samples=["milk", "tea", "bread"])
def first_hashed(one, other):
    """Lawful in each process, but the order of words is another one in the next."""
    return min(one, other, key=lambda word: (hash(word), word))

@kvstore.merge_function("in-c")
def in_c(one, other):
    return sum(itertools.count())

@kvstore.merge_function("leaves")
def leaves(one, other):
    os._exit(3)

plain = max
'''


@pytest.fixture(scope="module")
def shop(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The name of a module with merge functions that can be imported here."""
    folder = tmp_path_factory.mktemp("installed")
    (folder / "shop_merging.py").write_text(MODULE)
    sys.path.insert(0, str(folder))
    yield "shop_merging"
    sys.path.remove(str(folder))


def test_lawful_functions_are_admitted_and_work(shop: str) -> None:
    functions = admit([f"{shop}:cart"])
    assert [str(each.function) for each in functions] == ["json-union@1", "lines@1", "longest@1", "cart@1"]
    assert not functions.refused


REFUSED = [
    ("newest_wins", "cart@1.9", "it is not commutative: a = {"),
    ("first_hashed", "first-hashed@1", "it is not deterministic: two processes return different results for a and b"),
    ("leaves", "leaves@1", "it ended the process that tried it (status 3)"),
    ("plain", "{}:plain", "not a merge function: create one with @kvstore.merge_function"),
    ("nothing", "{}:nothing", "cannot be imported (AttributeError"),
]


def test_other_functions_are_rejected_and_the_log_gives_the_reason(shop: str, caplog: pytest.LogCaptureFixture) -> None:
    functions = admit([*(f"{shop}:{name}" for name, _, _ in REFUSED), "nowhere:cart"])
    assert len(list(functions)) == 3 and len(functions.refused) == len(REFUSED) + 1
    for _, name, why in REFUSED:
        assert why in functions.refused[name.format(shop)]
        assert f"merge function {name.format(shop)} is not admitted: " in caplog.text
    assert "is its package installed, or on PYTHONPATH?" in functions.refused["nowhere:cart"]


def test_a_module_that_exits_does_not_end_the_node(tmp_path, monkeypatch):
    (tmp_path / "exits.py").write_text("raise SystemExit(0)")
    monkeypatch.syspath_prepend(tmp_path)
    assert "cannot be imported (SystemExit" in admit(["exits:cart"]).refused["exits:cart"]


def test_a_function_that_hangs_in_c_code_is_given_up(shop: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(merge_functions, "TRIAL_S_MAX", 0.2)
    broken = run_trials(f"{shop}:in_c").broken
    assert broken is not None and str(broken) == "the trial did not finish within 0.2 s"


def test_two_functions_of_one_name_and_version_are_refused(shop: str, monkeypatch: pytest.MonkeyPatch) -> None:
    installed = EntryPoints([EntryPoint("cart", f"{shop}:cart", merge_functions.GROUP)])
    monkeypatch.setattr(merge_functions, "entry_points", lambda group: installed.select(group=group))
    assert [(each.reference, each.origin) for each in find_all([f"{shop}:cart"])][3:] == [
        (f"{shop}:cart", "entry point cart")
    ]
    module = sys.modules[shop]
    monkeypatch.setattr(module, "twin", load(f"{shop}:cart"), raising=False)
    assert admit([f"{shop}:twin"]).refused == {f"{shop}:twin": "another function has the name cart@1"}


def test_functions_are_named_with_or_without_version_or_by_where_they_are(shop: str) -> None:
    configured = [f"{shop}:{name}" for name in ("newest_wins", "cart", "later")]
    assert str(find_by_name("cart", configured).function) == "cart@1.10"
    assert str(find_by_name("cart@1.9", configured).function) == "cart@1.9"
    assert str(find_by_name(f"{shop}:cart").function) == "cart@1"
    with pytest.raises(ConfigError, match="there is no merge function 'cart' here, only json-union@1"):
        find_by_name("cart")

"""CI runs the full suite, so this test notices when the quick one names a test that has moved."""

from pathlib import Path

ROOT = Path(__file__).parents[2]


def test_the_quick_suite_names_existing_tests():
    lines = (ROOT / "tests" / "quick.txt").read_text(encoding="utf-8").splitlines()
    named = [line.removeprefix("--ignore=") for line in lines if line.startswith(("tests/", "--ignore="))]
    assert named
    for name in named:
        path, _, test = name.partition("::")
        assert (ROOT / path).exists(), name
        assert not test or f"def {test}(" in (ROOT / path).read_text(encoding="utf-8"), name

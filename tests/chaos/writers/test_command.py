"""`kvstore chaos export`: to a file, one file of each key, or a refusal that says what can be done."""

from pathlib import Path

from click.testing import CliRunner, Result

from chaos.__main__ import main
from chaos.history import HistoryRecorder


def run(*arguments: str, text: str = "") -> Result:
    return CliRunner().invoke(main, [*arguments], input=text)


def recorded() -> str:
    lines: list[str] = []
    recorder = HistoryRecorder(lines.append)
    recorder.ok(recorder.invoke("c", "put", "a/b", "v", 1), 2, receipt=(("node", "n1"),))
    recorder.ok(recorder.invoke("c", "get", "a/b", None, 3), 4, "v")
    recorder.ok(recorder.invoke("c", "put", b"k", "w", 5), 6)
    recorder.ok(recorder.invoke("c", "get", b"k", None, 7), 8, None)
    return "\n".join(lines)


def test_each_key_gets_its_file_and_the_verdict_stays(tmp_path: Path) -> None:
    for name, ending in (("porcupine", "log"), ("knossos", "edn")):
        assert run("export", "--to", name, "-o", str(tmp_path), "-", text=recorded()).exit_code == 0
        right, wrong = tmp_path / f"a%2Fb.{ending}", tmp_path / f"k.{ending}"
        assert run("check", "--model", "cas-register", str(right)).exit_code == 0
        assert run("check", "--model", "cas-register", str(wrong)).exit_code == 1


def test_one_key_goes_to_standard_output() -> None:
    result = run("export", "--to", "knossos", "--key", "k", "-", text=recorded())
    assert result.exit_code == 0 and result.stdout.splitlines()[0].startswith("{:process 0, :type :invoke, :f :write")


def test_several_keys_are_refused_with_a_way_out() -> None:
    result = run("export", "--to", "porcupine", "-", text=recorded())
    assert (result.exit_code, result.stdout) == (2, "")
    assert "2 keys" in result.stderr and "--key" in result.stderr


def test_an_inexpressible_history_leaves_no_file(tmp_path: Path) -> None:
    result = run("export", "--to", "elle", "-o", str(tmp_path / "x.edn"), "-", text=recorded())
    assert result.exit_code == 2 and "txn" in result.stderr
    assert not list(tmp_path.iterdir())
    assert run("export", "--to", "elle", "-", text="nonsense").exit_code == 2

"""import refuses a file that has several readings before it writes, and each command of its advice can be pasted."""

import gzip
import io
import json
import subprocess
import sys
from pathlib import Path

import pytest

from kvstore.cli.entry_point import run_program
from kvstore.cli.file_formats.extensions import FORMAT_BY_EXTENSION
from kvstore.cli.verbs import import_keys
from kvstore.server.storage.lost_write_files import import_line
from kvstore.testing import SimCluster
from tests.support.cli.fake_client import CommandLine
from tests.support.cli.real_client import command_line_on


def commands_in(errors):
    return [line.strip() for line in errors.splitlines() if line.startswith("    kvstore import ")]


def words_of(command):
    """Return the arguments that a shell passes to the program."""
    script = f"kvstore() {{ printf '%s\\0' \"$@\"; }}; {command}"
    printed = subprocess.run(["bash", "-c", script], capture_output=True, check=True).stdout
    return printed.decode().split("\0")[:-1]


def stored(line):
    return {key.decode(): value.decode() for key, value in line.client.scan()}


def row(**cells):
    return json.dumps(cells, separators=(",", ":"))


def readings(file, *options):
    """Check that the file is refused, and return what each command of the advice stores."""
    line = CommandLine()
    refused = line("import", *options, "--", str(file))
    assert refused.code == 1 and "nothing was written" in refused.err and not stored(line)

    found = []
    for command in commands_in(refused.err):
        line = CommandLine()
        run = line(*words_of(command))
        assert run.code == 0, (command, run.err)
        found.append(stored(line))
    return found


@pytest.fixture(autouse=True)
def in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


PAST = "2020-01-01T00:00:00Z"
CAR = [{"car": row(key="car", value="red", owner="Ada")}, {"car": "red"}]
MILK = [{"milk": row(key="milk", value="1 l", expiry=PAST)}, {"milk": "1 l"}, {}]
SQL = "CREATE TABLE t (key, value, owner);\nINSERT INTO t VALUES ('car', 'red', 'Ada');\n"


@pytest.mark.parametrize(
    ("name", "text", "expected"),
    [
        ("a.csv", "email,name\na@b.org,Ada\n", [{"a@b.org": "Ada"}, {"email": "name", "a@b.org": "Ada"}]),
        ("a.tsv", "a\t1\nb\t2\n", [{"b": "2"}, {"a": "1", "b": "2"}]),
        ("a.csv", "key,value,owner\ncar,red,Ada\n", CAR),
        ("a.jsonl", row(key="car", value="red", owner="Ada"), CAR),
        ("a.sql", SQL, CAR),
        ("a.csv", f"key,value,expiry\nmilk,1 l,{PAST}\n", MILK),
        ("a.jsonl", row(key="milk", value="1 l", expiry=PAST), MILK),
        ("a.csv", "Our cars\n\nkey;value\ncar;red\n", [{"car": "red"}]),
        ("a.csv", "Our cars,,\nkey,value,owner\ncar,red,Ada\n", CAR),
        ("a.csv", ",key,value\n0,a,1\n", [{"a": row(**{"column 1": "0"}, key="a", value="1")}, {"a": "1"}]),
        ("a.csv", "key,value,x,x\na,1,2,3\n", [{"a": row(key="a", value="1", x="2", **{"column 4": "3"})}, {"a": "1"}]),
        ("a.csv", '"a","1","b","2"\n', [{"a": "1", "b": "2"}]),
        ("a.jsonl", '{"id":"a","n":1}\n{"id":"b","n":2}\n', [{"a": "1", "b": "2"}]),
        ("a.jsonl", '{"id":"a","n":1}\n', [{"a": "1"}, {"id": "a", "n": "1"}]),
        ("a.jsonl", '{"2":"a","1":"b"}\n' * 2, [{"a": "b"}]),
        ("a.json", '{"Items":[{"id":{"S":"a"},"n":{"N":"1"}}],"Count":1}', [{"a": "1"}]),
        ("a.sql", "CREATE TABLE a (key, value);\nCREATE TABLE b (id);\nINSERT INTO a VALUES (1, 2);", [{"1": "2"}]),
    ],
)
def test_each_command_of_the_advice_gives_its_reading(tmp_path, name, text, expected):
    (tmp_path / name).write_text(text)
    assert readings(name) == expected


def test_positions_do_not_say_whether_there_is_a_header(tmp_path):
    (tmp_path / "a.csv").write_text("id,2026\n7,Ada\n")
    assert readings("a.csv", "--key-column", "1", "--value-column", "2") == [{"7": "Ada"}, {"id": "2026", "7": "Ada"}]


def test_a_ttl_stays_an_expiry_in_each_reading(tmp_path):
    (tmp_path / "a.csv").write_text("key,value,ttl,owner\ncar,red,3600,Ada\n")
    with SimCluster(nodes=1) as cluster:
        line = command_line_on(db := cluster.client())
        commands = commands_in(line("import", "a.csv").err)
        assert len(commands) == 2
        for command in commands:
            assert line(*words_of(command)).code == 0 and db.read("car").expires


@pytest.mark.parametrize("text", ["two words", "it's", "$(touch x) `touch x`", "-k", "a\nb", 'say "hi"!', "2026", "*"])
def test_the_advice_quotes_the_names_of_files_and_columns(tmp_path, text):
    cell = text.replace('"', '""')
    (tmp_path / text).write_text(f'"{cell}",name\na,1\n')
    assert readings(text)[0] == {"a": "1"} and not (tmp_path / "x").exists()


def test_the_advice_keeps_the_other_options_but_no_password():
    line = CommandLine()
    options = ["--if-absent", "-k", "our cars", "--timeout", "500ms", "-q"]
    run = line("-c", "kv://ada:secret@localhost", "import", "-", *options, stdin=b"key,value,owner\na,1,2\n")
    assert "line 1: key, value, owner\n  line 2: a, 1, 2\n" in run.err and "same standard input" in run.err
    assert commands_in(run.err)[0] == (
        "kvstore import - --whole-rows --if-absent --cluster kv://USER:PASSWORD@localhost --keyspace 'our cars' "
        "--timeout 0.5 --quiet"
    )


def test_a_narrow_terminal_does_not_fold_a_command(tmp_path):
    (file := tmp_path / f"{'long ' * 20}.csv").write_text("id,name\na,1\n")
    line = CommandLine()
    terminal = line.terminal()
    terminal.stderr_is_terminal = True
    assert run_program(["import", str(file)], terminal, line.connect, {}) == 1
    assert line(*words_of(commands_in(terminal.stderr.getvalue().decode())[0])).code == 0


def test_the_advice_can_be_pasted_into_the_shell_of_kvstore(tmp_path):
    (tmp_path / "our cars.csv").write_text("it's $5,name\na,1\n")
    line = CommandLine()
    errors = line("shell", "-e", "import 'our cars.csv'").err
    command = next(each for each in errors.splitlines() if each.startswith("    import "))
    assert line("shell", "-e", command).code == 0 and stored(line) == {"a": "1"}


class Pipe(io.BytesIO):
    def seekable(self):
        return False


@pytest.mark.parametrize("kind", [io.BytesIO, Pipe])
@pytest.mark.parametrize("pack", [bytes, gzip.compress])
def test_a_field_in_the_last_line_is_found_before_the_first_write(kind, pack, monkeypatch):
    monkeypatch.setattr(import_keys, "BATCH_KEYS", 100)
    lines = [row(key=str(number), value="v" * 100) for number in range(1_000)]
    data = pack("\n".join([*lines, row(key="car", value="red", owner="Ada")]).encode())
    line = CommandLine()

    for options, code, count in [([], 1, 0), (["--value-column", "value"], 0, 1_001)]:
        terminal = line.terminal()
        terminal.stdin = kind(data)
        assert run_program(["import", "-", *options], terminal, line.connect, {}) == code
        assert len(stored(line)) == count


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("key,value\na,1\n\ufeffKey,Value\nb,2\n", "line 3: the row repeats the header"),
        ("key,value,\n" + "a,1,\n" * 300 + "c,3,lost\nb,2,\n", "line 302: expected 2 cells"),
        ('{"key":"a","value":"1"}\n{"key":"b","value":"2","Value":"3"}\n', "fields left out: Value"),
    ],
    ids=["header", "cell", "field"],
)
def test_what_only_a_later_line_shows_makes_the_import_fail(text, message):
    line = CommandLine()
    run = line("import", "-", stdin=text.encode())
    assert run.code == 1 and message in run.err and stored(line) == {"a": "1", "b": "2"}


def test_a_table_is_not_taken_for_sql_by_its_first_word(tmp_path):
    (tmp_path / "a.csv").write_text("begin,end\n1,2\n")
    assert readings("a.csv")[0] == {"1": "2"}


@pytest.mark.parametrize("form", [None, "jsonl", "csv"])
@pytest.mark.parametrize("compression", ["", ".gz", ".ZSTD"])
@pytest.mark.parametrize("extension", [*sorted(FORMAT_BY_EXTENSION.keys() - {"parquet"}), "txt"])
def test_export_writes_no_file_that_import_refuses(tmp_path, extension, compression, form):
    source, target = CommandLine(), CommandLine()
    source("put", "city", "Lund")
    name = f"all.{extension}{compression}"
    run = source("export", "--to", name, *(["--format", form] if form else []))

    fitting = {"csv": ["csv"], "tsv": [], "tab": [], "txt": ["csv", "jsonl"]}.get(extension, ["jsonl"])
    if form in fitting or (fitting and form is None):
        assert run.code == 0 and target("import", name).code == 0 and stored(target) == {"city": "Lund"}
    else:
        assert run.code == 2 and "end the name in" in run.err and not list(tmp_path.iterdir())


def test_a_column_named_escaped_may_be_the_users(tmp_path):
    file = tmp_path / "cats.csv"
    file.write_text("key,value,escaped\na,1,yes\n")
    assert readings(file) == [{"a": row(key="a", value="1", escaped="yes")}, {"a": "1"}]

    line = CommandLine()
    late = line("import", "-", stdin=b"key,value,escaped\n" + b"a,'=1,value\n" * 300 + b"b,2,yes\n")
    assert late.code == 1 and "line 302: the cell of escaped" in late.err and stored(line) == {"a": "=1"}


def test_a_document_with_two_expiries_is_refused(tmp_path):
    file = tmp_path / "both.jsonl"
    file.write_text(row(key="a", value="1", ttl=3600, expires=PAST))
    assert readings(file) == [{"a": "1"}, {}]

    for fields in ({"ttl": 60, "expires": None}, {"expiration": 1_000_000_000, "expiration_ttl": 60}):
        assert CommandLine()("import", "-", stdin=row(key="a", value="1", **fields).encode()).code == 0


def test_json_lines_in_a_file_named_tsv_get_their_format_as_advice(tmp_path):
    (tmp_path / "old.tsv").write_text(row(key="a", value="1"))
    assert "--format jsonl" in CommandLine()("import", "old.tsv").err
    assert CommandLine()("import", "old.tsv", "--format", "jsonl").code == 0


@pytest.mark.parametrize(
    ("start", "options"),
    [(b"{", ["/dev/stdin"]), (b"{", ["-", "--all-or-nothing"]), (b"SQLite format 3\0", ["-"]), (b"PAR1\x15", ["-"])],
)
def test_a_temporary_copy_without_room_names_tmpdir(start, options):
    if start.startswith(b"PAR1"):
        pytest.importorskip("pyarrow")
    program = "import sys; from tests.support.cli.fake_client import CommandLine as C"
    program += "; print(C()('import', *sys.argv[1:], stdin=sys.stdin.buffer.read() if '-' in sys.argv else b'').err)"
    command = ["bash", "-c", 'ulimit -f 1; exec "$@"', "-", sys.executable, "-B", "-c", program, *options]
    done = subprocess.run(
        command, input=start + b" " * 5000, capture_output=True, cwd=Path(__file__).parents[3], check=True
    )
    assert b"more room in TMPDIR" in done.stdout


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("a.csv", f"key,value,expires\nmilk,1 l,{PAST}\n"),
        ("a.jsonl", row(key="milk", value="1 l", expires=PAST)),
        ("a.jsonl", row(Key="milk", Value="1 l", Expires=PAST)),
        ("a.sql", f"CREATE TABLE t (key, value, expires);\nINSERT INTO t VALUES ('milk', '1 l', '{PAST}');\n"),
    ],
)
def test_a_past_time_in_a_file_that_is_no_export_needs_a_choice(name, text):
    Path(name).write_text(text)
    line = CommandLine()

    refused = line("import", name)
    assert refused.code == 1 and "--expiry-column expires" in refused.err and "--no-expiry" in refused.err

    assert line("import", name, "--expiry-column", "expires").code == 0 and not stored(line)
    assert line("import", name, "--no-expiry").code == 0 and stored(line) == {"milk": "1 l"}


@pytest.mark.parametrize("form", ["jsonl", "csv", "parquet"])
def test_keys_that_have_expired_since_their_export_are_left_out(form):
    with SimCluster(1, partitions=1) as cluster:
        db = cluster.client()
        db.put("milk", b"1 l", ttl=60)  # the simulated time is in the past
        exported = command_line_on(db)("export", "--format", form).out

    run = CommandLine()("import", "-", stdin=exported)
    assert run.code == 0 and "1 key had expired" in run.text


def test_keys_that_have_expired_since_a_node_set_them_aside_are_left_out():
    run = CommandLine()("import", "-", stdin=import_line("", b"milk", [(b"1 l", 1_600_000_000_000)]))
    assert run.code == 0 and "1 key had expired" in run.text

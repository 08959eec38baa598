"""Every text file is UTF-8, or has a byte-order mark. Another encoding is named as the cause, and nothing runs."""

import pytest

from kvstore.client.arguments.config import read_config_file
from kvstore.transport.credentials import read_password
from tests.support.cli.fake_client import CommandLine

MARKED = ["utf-8", "utf-8-sig", "utf-16", "utf-32"]
USES = {
    "shell -f FILE": "put café open\r\nput bar shut\r\n",
    "shell": "put café open\r\nput bar shut\r\n",
    "import FILE": "key,value\r\ncafé,open\r\nbar,shut\r\n",
}


def run(line, command, content, folder):
    file = folder / "saved.csv"
    file.write_bytes(content)
    return line(*(str(file) if word == "FILE" else word for word in command.split()), stdin=content)


@pytest.mark.parametrize("command", USES)
@pytest.mark.parametrize("encoding", MARKED)
def test_a_marked_file_gives_the_same_keys(command, encoding, tmp_path):
    line = CommandLine()
    assert run(line, command, USES[command].encode(encoding), tmp_path).code == 0
    assert (line.client.get("café".encode()), line.client.get(b"bar")) == (b"open", b"shut")


@pytest.mark.parametrize("command", USES)
@pytest.mark.parametrize("encoding", ["latin-1", "utf-16-le", "utf-16-be"])
def test_another_encoding_is_named(command, encoding, tmp_path):
    line = CommandLine()
    done = run(line, command, USES[command].partition("bar")[0].encode(encoding), tmp_path)
    assert done.code != 0 and "not UTF-8" in done.err
    assert line("scan").text == ""


@pytest.mark.parametrize("encoding", MARKED)
def test_profiles_and_passwords_may_have_a_mark(encoding, tmp_path):
    file = tmp_path / "saved"
    file.write_bytes("sésame\r\n".encode(encoding))
    assert read_password(str(file)) == "sésame"

    file.write_bytes('[profiles."café"]\r\nurl = "kv://db"\r\n'.encode(encoding))
    assert list(read_config_file(file).profiles) == ["café"]

"""PEM files as people save them, and files that cannot be used."""

import textwrap

import pytest

from kvstore.core.errors import ConfigError
from kvstore.tls.authority import make_authority, make_node_certificate
from kvstore.tls.certificates import ClientCertificates, TlsFiles, is_node_certificate

AUTHORITY, OTHER = make_authority(), make_authority()
NODE = make_node_certificate(AUTHORITY, "n1", ["db1.example"], 1)
CA, CERT, KEY = AUTHORITY.certificate_pem.decode(), NODE.certificate_pem.decode(), NODE.key_pem.decode()


def files_with(folder, ca=CA, cert=CERT, key=KEY):
    for name, content in (("ca", ca), ("cert", cert), ("key", key)):
        (folder / name).write_bytes(content if isinstance(content, bytes) else content.encode())
    return TlsFiles(*(str(folder / name) for name in ("ca", "cert", "key")))


@pytest.mark.parametrize(
    "saved",
    [
        lambda text: text.replace("\n", "\r\n").encode("utf-8-sig"),
        lambda text: text.encode("utf-16"),
        lambda text: textwrap.indent(text, "    "),
        lambda text: text.replace("\n", " "),
        lambda text: f"Bag Attributes\n  friendlyName: Zoë\n{text}\n\n# the end".encode("latin-1"),
        lambda text: OTHER.certificate_pem.decode().strip() + text.strip(),
        lambda text: KEY + CA + CERT,
    ],
    ids=["Notepad", "PowerShell", "indented", "one line", "with text", "no line breaks between", "all in one"],
)
def test_files_as_people_save_them(tmp_path, saved):
    certificates = files_with(tmp_path, saved(CA), saved(CERT), saved(KEY)).load()
    assert is_node_certificate(certificates.verify_own("db1.example"))


@pytest.mark.parametrize(
    ("content", "message"),
    [
        ({"ca": ""}, "ca: expected a PEM file with -----BEGIN CERTIFICATE-----, found no PEM block"),
        ({"cert": KEY}, "cert: expected a PEM file with -----BEGIN CERTIFICATE-----, found PRIVATE KEY"),
        ({"key": OTHER.key_pem}, "key: the key does not belong to the certificate"),
        ({"key": KEY.replace("PRIVATE", "ENCRYPTED PRIVATE")}, "key: the key has a passphrase"),
        ({"key": KEY[:40] + KEY[48:]}, "cannot be used"),
        ({"ca": CA[:100] + CA[108:]}, "ca: a certificate in the file is damaged"),
        ({"ca": "-----BEGIN CERTIFICATE-----" * 30_000}, "ca: a PEM block is incomplete"),
        ({"ca": " " * (2 << 20)}, "at most 1 MiB"),
    ],
)
def test_files_that_cannot_be_used(tmp_path, content, message):
    with pytest.raises(ConfigError, match=message) as caught:
        files_with(tmp_path, **content).load()
    assert KEY.splitlines()[2] not in str(caught.value)


def test_a_bundle_that_ends_within_a_block_is_refused(tmp_path):
    second = OTHER.certificate_pem.decode().strip()
    for length in [*range(1, 40), *range(len(second) - 40, len(second))]:
        with pytest.raises(ConfigError, match="incomplete"):
            files_with(tmp_path, ca=CA + second[:length]).load()


def test_a_key_in_place_of_its_path_is_not_shown():
    with pytest.raises(ConfigError, match=r"got its content$"):
        TlsFiles().overridden(None, KEY, None).load()


def test_a_client_follows_its_files_while_they_can_be_used(tmp_path):
    certificates = ClientCertificates(files_with(tmp_path))
    first = certificates.reload()
    files_with(tmp_path, key=KEY[:50])
    assert certificates.reload() is first
    files_with(tmp_path, ca=CA + OTHER.certificate_pem.decode())
    assert len(certificates.reload().client_context().get_ca_certs()) == 2

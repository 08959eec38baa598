"""Writes all generated files: kvstore/v1, the synchronous client, and the reference pages of the manual.

Run `python tools/regenerate.py` after a change of a .proto file, the client, a command, a setting, an error
or a metric. The output is committed, so that an installation needs no compiler; `test_generated.py` proves it fresh.
It also updates the line numbers in the links of the source tour.
"""

import re
import sys
import tempfile
from importlib.resources import files
from pathlib import Path

from grpc_tools import protoc

ROOT = Path(__file__).parents[1]
sys.path.insert(0, str(ROOT))  # for a start as a script

from tools import source_tour, sync_client  # noqa: E402
lazy from tools import reference  # noqa: E402  # it imports the generated code, so it is used after that is written

PACKAGE = Path("kvstore", "v1")
INIT = '"""Generated from proto/kvstore/v1 by tools/regenerate.py: never edited, never read by people."""\n'


def generate(target: Path) -> None:
    """Write all generated code below a folder that is laid out as this repository."""
    generate_messages(target)
    sync_client.generate(target)


def generate_messages(target: Path) -> None:
    """Write target/kvstore/v1. The import path `kvstore.v1` comes out right because proto/ has the same folders."""
    contracts = sorted(str(path.relative_to(ROOT / "proto")) for path in (ROOT / "proto" / PACKAGE).glob("*.proto"))
    if not contracts:
        raise SystemExit("no .proto file below proto/kvstore/v1")
    wellknown = files("grpc_tools").joinpath("_proto")
    outputs = [f"--{kind}_out={target}" for kind in ("python", "pyi", "grpc_python")]
    includes = [f"-I{ROOT / 'proto'}", f"-I{wellknown}"]
    if protoc.main(["protoc", *includes, *outputs, *contracts]) != 0:
        raise SystemExit("protoc refused: its message is above")
    (target / PACKAGE / "__init__.py").write_text(INIT, encoding="utf-8")
    for module in (target / PACKAGE).glob("*_pb2.py"):
        module.write_text(with_loaded_dependencies(module.read_text("utf-8")), encoding="utf-8")


def with_loaded_dependencies(source: str) -> str:
    """Use each imported schema once. protoc imports it only to register it, which a lazy import would never do."""
    return re.sub(r"(?m)^from \S+ import \w+_pb2 as (\w+)$", r"\g<0>\n\1.DESCRIPTOR  # ends a lazy import", source)


def contents(root: Path) -> dict[Path, bytes]:
    """Every generated file below a folder by its path."""
    paths = [*(root / PACKAGE).glob("*.py*"), *sync_client.generated(root)]
    return {path.relative_to(root): path.read_bytes() for path in sorted(paths) if path.is_file()}


def main() -> None:
    """Replace all generated code; files whose source was removed go too."""
    with tempfile.TemporaryDirectory() as folder:
        generate(Path(folder))
        made = contents(Path(folder))
    for path in contents(ROOT).keys() - made.keys():
        (ROOT / path).unlink()
    for path, content in made.items():
        (ROOT / path).parent.mkdir(parents=True, exist_ok=True)
        (ROOT / path).write_bytes(content)
        print(path)

    reference.generate(ROOT)
    source_tour.generate(ROOT)
    print(*reference.PAGES, source_tour.PAGE, sep="\n")


if __name__ == "__main__":
    main()

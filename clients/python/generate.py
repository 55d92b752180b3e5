"""Generates the protobuf modules in src/z4 from the .proto files, and the calls for asyncio from those for threads.
Run it after you have changed a .proto file, src/z4/_api, or the outbox's schema. Only the first needs the compiler:

    pip install grpcio-tools==1.62.3
    python clients/python/generate.py

The modules are committed, so that users need no compiler. They are generated with an old version on purpose: they work
with the protobuf library of that version and with all later ones, but not the other way round.
"""

import hashlib
import re
import subprocess
import sys
from pathlib import Path
from typing import Dict

HERE = Path(__file__).resolve().parent
SOURCES = {
    HERE.parent.parent / "crates/proto/proto": [
        f"z4/v1/{name}" for name in ("tasks", "workers", "queues", "schedules", "admin", "events", "steps")
    ],
    HERE / "proto": ["z4/wire"],
}
STAMP = HERE / "proto/GENERATED"
API = HERE / "src/z4/_api"
OUTBOX_SCHEMA = HERE.parent.parent / "bin/z4t/src/verbs/outbox.sql"
OUTBOX_SCHEMA_COPY = HERE / "src/z4/outbox/schema.sql"


def digest() -> str:
    """Returns a digest of all .proto files without their comments and spaces."""
    files = [folder / f"{name}.proto" for folder, names in SOURCES.items() for name in names]
    text = "".join(re.sub(r"//[^\n]*", "", file.read_text()) for file in files)
    return hashlib.sha256("".join(text.split()).encode()).hexdigest()


def for_asyncio() -> Dict[Path, str]:
    """Returns the modules with the calls of `AsyncClient`. src/z4/_api/__init__.py explains the rules."""
    modules = {API / "aio/__init__.py": '"""The calls for asyncio. generate.py makes them from those for threads."""\n'}
    for file in sorted(API.glob("[a-z]*.py")):
        text = file.read_text()
        text = re.sub(r"self\._(call|run|cluster\.call|cluster\.run)\(", r"await \g<0>", text)
        text = re.sub(r"\b(Iterator|Cluster)\b", r"Async\1", text).replace("z4._api.", "z4._api.aio.")
        text = text.replace("contextmanager", "asynccontextmanager")
        parts = re.split(r"(?m)^(?=    def )", text)
        text = "".join(
            part.replace("def", "async def", 1) if re.search(r"\b(await|yield) ", part) else part for part in parts
        )
        modules[API / "aio" / file.name] = f"# Generated from ../{file.name} by generate.py. Do not edit.\n{text}"
    return modules


def main() -> None:
    OUTBOX_SCHEMA_COPY.write_text(OUTBOX_SCHEMA.read_text())
    for file, text in for_asyncio().items():
        file.parent.mkdir(exist_ok=True)
        file.write_text(text)
    if STAMP.read_text().strip() == digest():
        return
    for folder, names in SOURCES.items():
        files = [f"{name}.proto" for name in names]
        target = HERE / "src"
        command = [sys.executable, "-m", "grpc_tools.protoc", f"-I{folder}", f"--python_out={target}"]
        subprocess.run([*command, f"--pyi_out={target}", *files], check=True)
    STAMP.write_text(digest() + "\n")


if __name__ == "__main__":
    main()

"""`snippets.py PROGRAMS [PAGE…]` runs the guide's examples in Python, TypeScript, Go and Rust. `e2e snippets` calls it.

A *language group* shows one feature in all four languages. Each code block follows a line with the language's name in
bold, which the site turns into tabs. If the group ends with `Output:` and a text block, all four must print that text.

Each snippet becomes the body of a function in which `client` is defined, and runs in a process of its own. The snippets
of a page run in order, against one `z4 dev` per language. A snippet that runs a worker never ends on its own, so it
gets SIGINT once it has printed the expected output.

Not here: examples for the shell (`cargo xtask guide`), and pages that start from an empty folder (clients/guides.ts).
"""

from __future__ import annotations

import argparse
import json
import os
import re
import select
import signal
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from z4.testing import DevServer

ROOT = Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"
SNIPPET_TIMEOUT_SECONDS = 60

FENCES = {"Python": "python", "TypeScript": "ts", "Go": "go", "Rust": "rust"}
CODE = r"((?:(?!```).*\n)*)```\n"
GROUP = re.compile(
    r"\n*".join(rf"\*\*{name}\*\*\n+```{fence}\n{CODE}" for name, fence in FENCES.items())
    + rf"(?:\n*Output:\n+```text\n{CODE})?"
)
LABEL = re.compile(rf"^\*\*(?:{'|'.join(FENCES)})\*\*\n+```", re.M)
RUNS_WORKER = re.compile(r"\b(?:client|app)\.run\(|Consume\w*\(ctx|\.Run\(ctx|ctrl_c\(")


@dataclass
class Snippet:
    page: str
    line: int
    code: str
    output: str | None

    @property
    def name(self) -> str:
        """An identifier that is valid in every language, and leads from a compiler error back to the page."""
        return re.sub(r"\W", "_", f"{self.page}_line{self.line}")


def read_snippets(page: str) -> dict[str, list[Snippet]]:
    """Returns the snippets of a page by language."""
    text = (DOCS / f"{page}.md").read_text()
    groups = list(GROUP.finditer(text))
    if len(LABEL.findall(text)) != len(groups) * len(FENCES):
        sys.exit(f"{page}: a language group needs a block for each of {', '.join(FENCES)}, in that order")

    return {
        language: [Snippet(page, text.count("\n", 0, each.start(index)) + 1, each[index], each[5]) for each in groups]
        for index, language in enumerate(FENCES, start=1)
    }


def call(*command: str | Path, cwd: Path) -> str:
    result = subprocess.run(command, cwd=cwd, capture_output=True, text=True, check=False)
    if result.returncode != 0:
        raise AssertionError(f"{command[0]} failed:\n{result.stdout}{result.stderr}")
    return result.stdout


def build_python(snippets: list[Snippet], folder: Path, _: argparse.Namespace) -> list[str]:
    for snippet in snippets:
        (folder / f"{snippet.name}.py").write_text(f"import z4\nclient = z4.Client()\n{snippet.code}")
    return [sys.executable, "-u", "{}.py"]


def build_typescript(snippets: list[Snippet], folder: Path, _: argparse.Namespace) -> list[str]:
    call("node", ROOT / "clients/typescript/build.ts", folder, cwd=folder)
    (folder / "package.json").write_text('{ "type": "module" }')
    call("npm", "install", "--offline", *folder.glob("z4db-*.tgz"), cwd=folder)

    prelude = 'import { Client as SnippetClient } from "z4db"; const client = new SnippetClient();\n'
    for snippet in snippets:
        (folder / f"{snippet.name}.ts").write_text(prelude + snippet.code)
    files = [f"{snippet.name}.ts" for snippet in snippets]
    call("tsc", "--noEmit", "--strict", "--skipLibCheck", "--module", "nodenext", *files, cwd=folder)
    return ["node", "{}.ts"]


GO_PACKAGES = [
    "cmp",
    "context",
    "encoding/json",
    "errors",
    "fmt",
    "log",
    "log/slog",
    "net/http",
    "os",
    "slices",
    "strconv",
    "strings",
    "sync",
    "time",
]
GO_MAIN = """package main
import ("context"; "log"; "os"; "os/signal"; z4 "%s")
var snippets = map[string]func(context.Context, *z4.Client) error{%s}
func main() {
    ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
    defer stop()
    client, err := z4.NewClient(z4.Config{})
    if err != nil { log.Fatal(err) }
    defer client.Close()
    if err := snippets[os.Args[1]](ctx, client); err != nil { log.Fatal(err) }
}
"""


def build_go(snippets: list[Snippet], folder: Path, _: argparse.Namespace) -> list[str]:
    module = (ROOT / "clients/go/go.mod").read_text().split()[1]
    call("go", "mod", "init", "snippets", cwd=folder)
    call("go", "mod", "edit", f"-require={module}@v0.0.0", f"-replace={module}={ROOT}/clients/go", cwd=folder)

    for snippet in snippets:
        function = f"func {snippet.name}(ctx context.Context, client *z4.Client) error {{\n{snippet.code}return nil\n}}"
        code = re.sub(r'"(?:\\.|[^"\\\n])*"|//.*', "", function)
        used = [path for path in GO_PACKAGES if re.search(rf"(?<![\w.]){path.split('/')[-1]}\.[A-Z]", code)]
        imports = "".join(f'import "{path}"; ' for path in used)
        (folder / f"{snippet.name}.go").write_text(f'package main; import z4 "{module}"; {imports}{function}\n')

    table = ", ".join(f'"{snippet.name}": {snippet.name}' for snippet in snippets)
    (folder / "main.go").write_text(GO_MAIN % (module, table))
    call("go", "build", "-gcflags=-e", "-o", "snippets", cwd=folder)
    return ["./snippets", "{}"]


RUST_CRATES = ["z4_client", "serde", "serde_json", "tokio", "tokio_stream"]
RUST_SNIPPET = """use std::{error::Error, time::{Duration, SystemTime}}; use serde::{Deserialize, Serialize}; \
use serde_json::json; use z4_client::*; pub async fn run(client: Client) -> Result<(), Box<dyn Error>> {
%s Ok(()) }
"""
RUST_MAIN = """#![allow(unused_imports)]
#![deny(unused_must_use, deprecated)]
%s
// With one thread, no handler can print before its snippet has started to wait for Ctrl-C.
#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let client = z4_client::Client::connect([std::env::var("Z4_URL")?])?;
    match &*std::env::args().nth(1).unwrap() { %s _ => unreachable!() }
}
"""


def build_rust(snippets: list[Snippet], folder: Path, options: argparse.Namespace) -> list[str]:
    """Links against the libraries of `cargo test`, because a Cargo project of its own would compile them again."""
    if options.cargo_messages:
        messages = options.cargo_messages.read_text()
    else:
        messages = call("cargo", "test", "--no-run", "--quiet", "--message-format=json", cwd=ROOT)

    libraries: dict[str, str] = {}
    # Cargo gives each crate a folder of its own.
    library_folders: set[Path] = set()
    flags: list[str] = []
    for message in map(json.loads, messages.splitlines()):
        flags += [f"-L{path}" for path in message.get("linked_paths", [])]
        for file in message.get("filenames", []):
            if file.endswith((".rlib", ".so", ".dylib")):
                library_folders.add(Path(file).parent)
            # Build scripts use some of the same crates, but not with our optimization level.
            name = message["target"]["name"]
            is_better = name not in libraries or message["profile"]["opt_level"] != "0"
            if file.endswith(".rlib") and name in RUST_CRATES and is_better:
                libraries[name] = file
    flags += [f"--extern={name}={libraries[name]}" for name in RUST_CRATES]
    flags += [f"-Ldependency={path}" for path in sorted(library_folders)]

    for snippet in snippets:
        (folder / f"{snippet.name}.rs").write_text(RUST_SNIPPET % snippet.code)
    modules = "".join(f"mod {snippet.name};\n" for snippet in snippets)
    arms = "".join(f'"{snippet.name}" => {snippet.name}::run(client).await,\n' for snippet in snippets)
    (folder / "main.rs").write_text(RUST_MAIN % (modules, arms))
    call(
        "rustc", "--edition=2024", "-Cstrip=debuginfo", *flags, "-o", folder / "snippets", folder / "main.rs", cwd=ROOT
    )
    return ["./snippets", "{}"]


#: Each builder compiles the snippets in a folder, and returns the command that runs the snippet named `{}`.
BUILDERS = {"Python": build_python, "TypeScript": build_typescript, "Go": build_go, "Rust": build_rust}


def run_snippet(snippet: Snippet, command: list[str], folder: Path, address: str) -> None:
    is_worker = bool(RUNS_WORKER.search(snippet.code))
    command = [word.format(snippet.name) for word in command]
    deadline = time.monotonic() + SNIPPET_TIMEOUT_SECONDS

    printed = ""
    with tempfile.TemporaryFile("w+") as stderr:
        environment = {**os.environ, "Z4_URL": address, "NO_COLOR": "1"}
        process = subprocess.Popen(command, cwd=folder, env=environment, stdout=subprocess.PIPE, stderr=stderr)
        try:
            while select.select([process.stdout], [], [], max(0, deadline - time.monotonic()))[0]:
                chunk = os.read(process.stdout.fileno(), 65536)
                if not chunk:
                    break
                printed += chunk.decode()
                if is_worker and snippet.output and len(printed) >= len(snippet.output):
                    process.send_signal(signal.SIGINT)
                    is_worker = False
            status = f"exit code {process.wait(max(0, deadline - time.monotonic()))}"
        except subprocess.TimeoutExpired:
            status = "timed out"
        finally:
            process.kill()
            process.communicate()
        stderr.seek(0)

        is_expected = status == "exit code 0" and snippet.output in {None, printed}
        assert is_expected, f"{snippet.page}.md:{snippet.line}: {status}, and printed:\n{printed}{stderr.read()}"


def check_language(language: str, pages: list[list[Snippet]], options: argparse.Namespace) -> list[str]:
    """Returns the first failure of each page."""
    failures = []
    with tempfile.TemporaryDirectory() as scratch:
        folder = Path(scratch)
        try:
            command = BUILDERS[language]([snippet for page in pages for snippet in page], folder, options)
        except AssertionError as error:
            return [f"{language}: {error}"]

        for page in pages:
            try:
                with DevServer(options.programs / "z4") as server:
                    for snippet in page:
                        run_snippet(snippet, command, folder, server.address)
            except AssertionError as error:
                failures.append(f"{language}: {error}")
    return failures


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("programs", type=Path, help="the folder with z4")
    parser.add_argument("pages", nargs="*", help="such as how-to/retries; all pages by default")
    parser.add_argument("--language", action="append", choices=FENCES, help="run only this language")
    parser.add_argument("--cargo-messages", type=Path, help="saved output of cargo test --no-run --message-format=json")
    options = parser.parse_intermixed_args()

    names = options.pages or sorted(str(path.relative_to(DOCS).with_suffix("")) for path in DOCS.rglob("*.md"))
    pages = [page for page in map(read_snippets, names) if page["Python"]]
    assert pages, "found no language groups"

    def check(language: str) -> list[str]:
        return check_language(language, [page[language] for page in pages], options)

    with ThreadPoolExecutor() as pool:
        failures = [failure for found in pool.map(check, options.language or FENCES) for failure in found]
    print(f"{sum(len(page['Python']) for page in pages)} language groups on {len(pages)} pages")
    sys.exit("\n\n".join(failures) or None)


if __name__ == "__main__":
    main()

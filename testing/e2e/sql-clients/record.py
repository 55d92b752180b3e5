"""Records what the drivers of Grafana, Metabase and DBeaver send, in crates/sql/tests/corpus/recorded.sql.

Each driver makes the calls that tools.sql lists for its tool, and reads every cell of every answer. It talks to a
running z4 through a proxy, which writes down the statements. The queue `mail` should have a task on 2022-04-16.

    apt-get install libmariadb-java default-jdk-headless golang-go golang-github-go-sql-driver-mysql-dev
    python3 testing/e2e/sql-clients/record.py SQL_PORT mysql-connector-j.jar
"""

import contextlib
import os
import pathlib
import socket
import subprocess
import sys
import threading

HERE = pathlib.Path(__file__).resolve().parent
CORPUS = HERE / "../../../crates/sql/tests/corpus"
MAIL = "FROM tasks WHERE queue = 'mail' AND deliver_at BETWEEN '2022-04-01' AND '2022-05-01'"
HEAD = """# Written by testing/e2e/sql-clients/record.py: what real drivers sent to z4, with the kind of each answer.
# The tools themselves were not run. Their drivers made the calls in tools.sql, which says where these come from.
"""
# The options are those in Grafana's mysql.go, Metabase's mysql.clj and DBeaver's MySQLDataSource.java.
DRIVERS = {
    "Grafana": (
        ["go", "run", HERE / "calls.go"],
        "ann:secret@tcp({})/z4?collation=utf8mb4_unicode_ci&parseTime=true&loc=UTC&allowNativePasswords=true",
    ),
    "Metabase": (
        ["java", "-cp", "/usr/share/java/mariadb-java-client.jar", HERE / "Calls.java"],
        "jdbc:mariadb://{}/z4?zeroDateTimeBehavior=convertToNull&useUnicode=true&characterEncoding=UTF8"
        "&characterSetResults=UTF8&useCompression=true&useLocalSessionState=true",
    ),
    "DBeaver": (
        ["java", "-Djdbc.drivers=com.mysql.cj.jdbc.Driver", "-cp", sys.argv[2], HERE / "Calls.java"],
        "jdbc:mysql://{}/z4?useSSL=false&zeroDateTimeBehavior=CONVERT_TO_NULL",
    ),
}


def calls(tool):
    [part] = [part for part in (CORPUS / "tools.sql").read_text().split("\n\n") if part.startswith(f"# {tool}")]
    lines = [line for line in part.splitlines() if not line.startswith("# ")]
    return "".join(line.split(" -- ")[0].replace("$MAIL", MAIL) + "\n" for line in lines)


def forward(source, target, note):
    packets = source.makefile("rb")
    while header := packets.read(4):
        payload = packets.read(int.from_bytes(header[:3], "little"))
        note(header[3], payload)
        target.sendall(header + payload)
    with contextlib.suppress(OSError):
        target.shutdown(socket.SHUT_WR)


def proxy(listener, lines):
    client, server = listener.accept()[0], socket.create_connection(("127.0.0.1", int(sys.argv[1])))
    waiting = []

    def asked(sequence, payload):
        if sequence == 0 and payload[0] == 3:
            waiting.append(payload[1:].decode().replace("\n", " ").strip())

    def answered(sequence, payload):
        if sequence == 1 and waiting:
            is_error, code = payload[0] == 255, int.from_bytes(payload[1:3], "little")
            lines.append(f"{waiting.pop(0)} -- " + (f"error: {code}" if is_error else f"columns: {payload[0]}"))

    threading.Thread(target=forward, args=(client, server, asked), daemon=True).start()
    forward(server, client, answered)


def record(tool, command, address):
    lines, variables = [], {**os.environ, "GO111MODULE": "off", "GOPATH": "/usr/share/gocode", "CGO_ENABLED": "0"}
    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=proxy, args=(listener, lines), daemon=True).start()
        command = [*command, address.format(f"127.0.0.1:{listener.getsockname()[1]}")]
        done = subprocess.run(
            command, check=False, input=calls(tool), stdout=subprocess.PIPE, text=True, env=variables, timeout=600
        )
    return None if done.returncode else f"\n# {tool}: {done.stdout}" + "".join(line + "\n" for line in lines)


if __name__ == "__main__":
    parts = [record(tool, *driver) for tool, driver in DRIVERS.items()]
    if None in parts:
        sys.exit("a call has failed, so nothing was recorded")
    (CORPUS / "recorded.sql").write_text(HEAD + "".join(parts))

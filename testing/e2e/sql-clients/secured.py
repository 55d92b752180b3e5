"""Logs in to a secured host with unchanged clients. check.py runs these, under the same names as its own.

Each client checks the host's certificate, and is refused without TLS and with a wrong password.
"""

import dataclasses
import os
import pathlib
import subprocess

METHODS = ["mysql_native_password", "caching_sha2_password"]
# The role `viewer` may not read payloads.
STATEMENT = "SELECT CURRENT_USER(), COUNT(*), COUNT(payload) FROM all_tasks"
ROW = ("ann@%", 2, 0)


@dataclasses.dataclass
class Login:
    """What the user `ann` needs to connect, and the CA of another cluster."""

    port: int
    token: str
    ca: str
    other_ca: str

    @classmethod
    def create(cls, z4t, folder, port):
        def run(*command):
            return subprocess.run(command, check=True, capture_output=True, text=True).stdout

        ca, other = f"{folder}/ca.pem", f"{folder}/other.pem"
        pathlib.Path(ca).write_text(run(*z4t, "ca"))
        key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", f"{folder}/other.key"]
        run("openssl", "req", "-x509", *key, "-subj", "/CN=other", "-out", other)
        return cls(port, run(*z4t, "user", "create", "ann", "--role", "viewer").strip(), ca, other)


def check_prompt(program, login, verify, without_tls):
    def says(*options, password=login.token, statement=STATEMENT):
        command = [*program, "-h127.0.0.1", f"-P{login.port}", "-uann", *options, "-N", "z4", "-e", statement]
        done = subprocess.run(
            command, check=False, capture_output=True, text=True, env={**os.environ, "MYSQL_PWD": password}
        )
        return done.stdout + done.stderr

    tls = [f"--ssl-ca={login.ca}", verify]
    for said, expected in [
        *((says(*tls, f"--default-auth={method}"), "\t".join(map(str, ROW))) for method in METHODS),
        (says(*tls, statement="status"), "Cipher in use is TLS_"),
        (says(*tls, statement="SELECT * FROM kv"), "ERROR 1142"),
        (says(*tls, password="wrong"), "ERROR 1045"),
        (says(*tls, password=""), "ERROR 1045"),
        (says(f"--ssl-ca={login.other_ca}", verify), "ERROR 2026"),
        (says(without_tls), "ERROR 3159"),
    ]:
        assert expected in said, f"expected {expected}: {said}"


def prompt(login):
    check_prompt(["mariadb", "--no-defaults"], login, "--ssl-verify-server-cert", "--skip-ssl")


def mysql(login):
    # Newer versions know `status` only with --commands.
    program = [pathlib.Path(os.environ["Z4_MYSQL_CLIENTS"], "bin/mysql"), "--no-defaults", "--loose-commands"]
    check_prompt(program, login, "--ssl-mode=VERIFY_IDENTITY", "--ssl-mode=DISABLED")


def check_driver(connect, login, **options):
    def ask(**changes):
        tls = {"ssl_ca": login.ca, "ssl_verify_cert": True, "ssl_verify_identity": True}
        user = {"host": "127.0.0.1", "port": login.port, "user": "ann", "password": login.token, "database": "z4"}
        try:
            with connect(**{**user, **tls, **options, **changes}) as connection:
                cursor = connection.cursor()
                cursor.execute(STATEMENT)
                return str(cursor.fetchall()[0])
        except Exception as error:
            return str(error)

    no_tls = {"ssl_disabled": True, "ssl_ca": None, "ssl_verify_cert": False, "ssl_verify_identity": False}
    for said, expected in [
        (ask(), str(ROW)),
        (ask(password="wrong"), "1045"),
        (ask(ssl_ca=login.other_ca), "certificate verify failed"),
        (ask(**no_tls), "3159"),
    ]:
        assert expected in said, f"expected {expected}: {said}"


def pymysql(login):
    from pymysql import connect

    check_driver(connect, login)


def connector(login):
    from mysql.connector import connect

    for method in METHODS:
        check_driver(connect, login, use_pure=True, auth_plugin=method)


CLIENTS = [prompt, mysql, pymysql, connector]

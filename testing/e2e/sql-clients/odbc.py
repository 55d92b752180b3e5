"""Makes every catalog call of ODBC, and reads some tasks. A driver can crash, so this is a process of its own.

python3 testing/e2e/sql-clients/odbc.py PATH_OF_THE_DRIVER PORT
"""

import ctypes
import datetime
import sys

import pyodbc

LOGIN = f"DRIVER={sys.argv[1]};SERVER=127.0.0.1;PORT={sys.argv[2]};UID=ann;PWD=secret;DATABASE=z4;CHARSET=utf8mb4"


def privileges(function, *names):
    """Returns how many rows a call gives that pyodbc does not offer."""
    odbc, environment, connection, statement = ctypes.CDLL("libodbc.so.2"), *(ctypes.c_void_p() for _ in range(3))

    def call(name, *arguments):
        code = ctypes.c_short(getattr(odbc, name)(*arguments)).value
        assert code >= 0, f"{name} returned {code}"
        return code

    ends_with_zero, no_data = -3, 100
    call("SQLAllocHandle", 1, None, ctypes.byref(environment))
    call("SQLSetEnvAttr", environment, 200, ctypes.c_void_p(3), 0)
    call("SQLAllocHandle", 2, environment, ctypes.byref(connection))
    call("SQLDriverConnect", connection, None, LOGIN.encode(), ends_with_zero, None, 0, None, 0)
    call("SQLAllocHandle", 3, connection, ctypes.byref(statement))
    call(function, statement, *(part for name in names for part in (name, ends_with_zero if name else 0)))
    return len(list(iter(lambda: call("SQLFetch", statement), no_data)))


def check(cursor):
    tables = [row.table_name for row in cursor.tables(catalog="z4")]
    assert {"tasks", "queues", "kv"} <= set(tables), tables
    assert "z4" in [row.table_cat for row in cursor.tables(catalog="%", schema="", table="")]
    assert cursor.tables(catalog="", schema="", table="", tableType="%").fetchall()
    assert cursor.getTypeInfo().fetchall()
    for table in tables:
        key = {"tasks": ["id"], "all_tasks": ["id"], "kv": ["key"]}.get(table, [])
        assert [row[8] for row in cursor.statistics(table) if row[8]] == key, table
        assert [row[8] for row in cursor.statistics(table, unique=True, quick=False) if row[8]] == key, table
        assert [row[3] for row in cursor.primaryKeys(table)] == key, table
        assert [row[1] for row in cursor.rowIdColumns(table)] == key, table
        assert not cursor.rowVerColumns(table).fetchall()
        assert not cursor.foreignKeys(table=table).fetchall() + cursor.foreignKeys(foreignTable=table).fetchall()
        listed = [row[3] for row in cursor.columns(table=table)]
        cursor.execute(f"SELECT * FROM `{table}` LIMIT 100").fetchall()
        assert listed == [column[0] for column in cursor.description], (table, listed)
    types = {row[3]: row[4] for row in cursor.columns(table="tasks", catalog="z4")}
    assert (types["priority"], types["deliver_at"]) == (pyodbc.SQL_BIGINT, pyodbc.SQL_TYPE_TIMESTAMP), types
    assert not cursor.procedures().fetchall() + cursor.procedureColumns().fetchall()
    assert privileges("SQLTablePrivileges", b"z4", None, b"tasks") == 0
    assert privileges("SQLColumnPrivileges", b"z4", None, b"tasks", b"%") == 0

    day = datetime.datetime(2022, 4, 16)
    statement = "SELECT deliver_at, priority, payload FROM tasks WHERE queue = ? AND deliver_at BETWEEN ? AND ?"
    [row] = cursor.execute(statement, "welcome_emails", day, day.replace(day=17))
    assert tuple(row) == (day.replace(hour=8, microsecond=250_000), 7, b"\xff\x00hi"), row


if __name__ == "__main__":
    check(pyodbc.connect(LOGIN).cursor())

"""Creates the tables that `z4t outbox schema` prints, unless they exist."""

from importlib.resources import files
from typing import Any

from django.db import migrations


def create(_apps: Any, editor: Any) -> None:
    """Other databases are left alone, such as SQLite in a project's tests."""
    if editor.connection.vendor == "postgresql":
        editor.execute(files("z4.outbox").joinpath("schema.sql").read_text("utf-8"), params=None)


class Migration(migrations.Migration):
    """Going back keeps the tables, because they may have tasks."""

    initial = True
    operations = (migrations.RunPython(create, migrations.RunPython.noop),)

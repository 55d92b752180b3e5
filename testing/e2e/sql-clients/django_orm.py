"""Lets Django make models of all tables with `inspectdb`, and asks through them. check.py runs this.

python3 testing/e2e/sql-clients/django_orm.py PORT
"""

import datetime
import io
import sys
import zoneinfo

import django
import pymysql
from django.conf import settings
from django.core.management import call_command
from django.db.models import Count, StdDev
from django.db.models.functions import Collate, TruncDate
from django.utils import timezone

# PyMySQL needs no compiler. Django only checks the version of the driver that it stands in for.
pymysql.version_info = (2, 2, 1, "final", 0)
pymysql.install_as_MySQLdb()
LOGIN = {"NAME": "z4", "HOST": "127.0.0.1", "PORT": sys.argv[1], "USER": "ann", "PASSWORD": "secret"}
settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.mysql", **LOGIN}}, USE_TZ=True)
django.setup()

source = io.StringIO()
call_command("inspectdb", stdout=source)
assert "Unable to inspect" not in source.getvalue(), source.getvalue()
models = {"__name__": "models"}
exec(source.getvalue().replace("managed = False", "app_label = 'z4'"), models)

tasks = models["AllTasks"].objects
assert len(models["Tasks"].objects.all()[:21]) == tasks.count() == 2
assert tasks.filter(metadata__user_id="newuser@example.com").count() == 2
assert tasks.filter(metadata__user_id__in=["newuser@example.com", "ann"]).count() == 2
assert tasks.filter(metadata__user_id__icontains="NEWUSER", metadata__has_key="user_id").count() == 2
assert tasks.filter(metadata={"user_id": "newuser@example.com"}).count() == 2
assert tasks.filter(metadata__contains={"user_id": "ann"}).count() == 0
assert tasks.filter(queue__contains="come", queue__regex=r"^\w+$", queue__iregex="^WELCOME").count() == 2
# Django leaves `icontains` to the collation of the column, and ours tell upper from lower case.
without_case = tasks.annotate(name=Collate("queue", "utf8mb4_0900_ai_ci"))
assert without_case.filter(name__icontains="WELCOME", name__iexact="Welcome_Emails").count() == 2
assert tasks.aggregate(spread=StdDev("priority")) == {"spread": 0}
with timezone.override(zoneinfo.ZoneInfo("Pacific/Honolulu")):
    days = tasks.annotate(day=TruncDate("deliver_at")).values("day").annotate(count=Count("id")).order_by("day")
    assert days[0] == {"day": datetime.date(2022, 4, 15), "count": 1}, days[0]
    assert tasks.filter(deliver_at__date=datetime.date(2022, 4, 15)).count() == 1

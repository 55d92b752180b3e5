"""The settings. Without a `URL` in `OPTIONS`, the backend uses `Z4_URL`, `Z4_TARGET` or localhost:6355."""

from pathlib import Path

INSTALLED_APPS = ["shop", "z4.django"]
TASKS = {"default": {"BACKEND": "z4.django.Backend", "QUEUES": ["default", "mail"]}}

DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": Path(__file__).parent.parent / "shop.sqlite3"}}
ROOT_URLCONF = "shop.urls"
SECRET_KEY = "only for this example"
ALLOWED_HOSTS = ["localhost", "127.0.0.1"]

"""The app for Django. It is apart from `z4.django`, which needs Django 6 and no database."""

from django.apps import AppConfig


class OutboxConfig(AppConfig):
    """Brings the migration that creates the tables of the outbox. It has no models."""

    name = "z4.outbox"
    label = "z4_outbox"

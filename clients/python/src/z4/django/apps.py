"""The app, which brings the command `z4_worker`. It has no models."""

from django.apps import AppConfig


class Z4Config(AppConfig):
    """Gives the app the label `z4`. By default, it would be `django`."""

    name = "z4.django"
    label = "z4"

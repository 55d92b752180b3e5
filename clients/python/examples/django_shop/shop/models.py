"""What the shop stores."""

from django.db import models


class Order(models.Model):
    address = models.EmailField()
    confirmed = models.BooleanField(default=False)
    reminded = models.BooleanField(default=False)

    def __str__(self):
        return f"order {self.pk}"

"""A secured host, with users who have access keys."""

from __future__ import annotations

from pathlib import Path

import model
from hosts import Hosts
from sdk import Z4, Keys, Sqs, connect, new_name


def read_keys(printed: str) -> Keys:
    """Reads what `z4t user token --access-key` prints."""
    variables = dict(line.split("=", 1) for line in printed.splitlines())
    assert list(variables) == ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"]
    return Keys(*variables.values())


class Secured(Hosts):
    """For a `with` block. `keys` are those of an admin."""

    def __init__(self, folder: Path) -> None:
        super().__init__(Z4, folder, 1, is_secured=True)
        self.secret = folder / "secret"
        self.ca = folder / "ca.pem"

    def __enter__(self) -> Secured:
        super().__enter__()
        try:
            self.endpoint = f"https://{self.servers[0].address}"
            self.keys = self.new_keys("tester")
            self.save_ca()
        except BaseException:
            self.kill()
            raise
        return self

    def save_ca(self) -> None:
        self.ca.write_text(self.z4t("ca"))

    def new_user(self, role: str, queues: str = "*") -> str:
        name = f"user-{new_name()}"
        self.z4t("user", "create", name, "--role", role, "--queues", queues, "--no-token")
        return name

    def new_keys(self, user: str, *options: str) -> Keys:
        return read_keys(self.z4t("user", "token", user, "--access-key", *options))

    def connect(self, keys: Keys | None = None, protocol: str = "json") -> Sqs:
        return model.watch(connect(self.endpoint, protocol, keys or self.keys, self.ca))

"""A queue with a webhook, as its owner sees it."""

from __future__ import annotations

import itertools
import json
import os
import subprocess
from pathlib import Path
from typing import Any

from servers import WITHIN, until
from z4 import Client, StoredTask

Z4 = Path(os.environ["Z4_BINARY"]).resolve()
OWN_URL = "z4.webhook.url"
_numbers = itertools.count()


class Refused(Exception):
    """z4t has failed, with this message."""


def z4t(url: str, *arguments: str) -> str:
    command = [Z4.with_name("z4t"), *arguments]
    done = subprocess.run(command, env={"Z4_URL": url}, capture_output=True, text=True, timeout=4 * WITHIN, check=False)
    if done.returncode:
        raise Refused(done.stderr)
    return done.stdout


class Hook:
    """Creates a queue, with options as for `set`. By default, a failed task waits for an hour."""

    def __init__(self, url: str, client: Client, webhook: str | None = None, **options: object) -> None:
        self.url, self.client, self.queue = url, client, f"hooks/{next(_numbers)}"
        settings = self._change("create", {"webhook": webhook, "retry": "1h:1h:100:0", **options})
        self.secret: str = settings.get("webhook_secret", "")

    def set(self, **options: object) -> dict[str, Any]:
        """Runs `z4t queue set`, and returns the settings that it shows. A list repeats its option."""
        return self._change("set", options)

    def push(self, payload: object = "hello", to: str | None = None, **options: Any) -> str:
        labels = {"metadata": {OWN_URL: to}} if to else {}
        return self.client.push(self.queue, payload, **labels, **options)

    def attempt(self, payload: object = "hello", **options: Any) -> StoredTask:
        """Pushes a task, and returns it after its first attempt."""
        return self.after(self.push(payload, **options))

    def after(self, id: str, attempts: int = 1) -> StoredTask:
        """Returns a task as soon as it has failed so often, or has ended."""

        def is_over() -> bool:
            task = self.client.get(id)
            return task.failures >= attempts or task.state in ("done", "dead")

        until(is_over, f"the end of attempt {attempts}")
        return self.client.get(id)

    def obstacle(self, id: str) -> str:
        return self.client.explain(id).obstacle

    def drain(self, within: float = WITHIN) -> None:
        """Waits until all tasks are done."""

        def is_empty() -> bool:
            counts = self.client.queue_counts(self.queue)
            assert counts.dead == 0
            return counts.waiting + counts.leased == 0

        until(is_empty, "an empty queue", within)

    def _change(self, verb: str, options: dict[str, object]) -> dict[str, Any]:
        flags = [
            f"--{name.replace('_', '-')}={each}"
            for name, value in options.items()
            for each in (value if isinstance(value, list) else [value])
            if each is not None
        ]
        return json.loads(z4t(self.url, "queue", verb, self.queue, *flags, "-o", "json"))["settings"]

"""The calls of `Client` and `AsyncClient` for tasks, queues, schedules and work of several steps.

They are written once, for threads. `generate.py` makes the modules in `aio` from them, so that editors see the exact
types and texts of both clients. It follows three rules:

- A method that uses `self._call`, `self._run` or `yield` becomes `async`, and awaits the first two.
- `Iterator` becomes `AsyncIterator`, and `contextmanager` becomes `asynccontextmanager`.
- Imports from this package take the module in `aio`.

`z4._requests` builds the requests that need more than a few lines.
"""

"""Small web servers beside the dashboard: a reverse proxy, and the site of a stranger."""

from __future__ import annotations

import http.client
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Callable

from clusters import WITHIN

Answer = tuple[int, list[tuple[str, str]], bytes]
"""A status, headers and a body."""


@contextmanager
def serve(answer: Callable[[BaseHTTPRequestHandler], Answer]) -> Iterator[str]:
    """Runs a server, and yields its URL. For a browser, `localhost` is another site than `127.0.0.1`."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            status, headers, body = answer(self)
            with suppress(ConnectionError):
                self.send_response_only(status)
                for name, value in headers:
                    self.send_header(name, value)
                self.end_headers()
                self.wfile.write(body)

        do_POST = do_GET

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.05]).start()
        try:
            yield f"http://localhost:{server.server_port}"
        finally:
            server.shutdown()


@contextmanager
def proxy(port: int, prefix: str, strips: bool) -> Iterator[str]:
    """Yields the URL of a dashboard under `prefix`. As nginx does by default, the proxy replaces the header `Host`."""

    def forward(request: BaseHTTPRequestHandler) -> Answer:
        if not request.path.startswith(prefix):
            return 404, [], b"this is outside of the prefix"
        path = request.path[len(prefix) - 1 :] if strips else request.path
        headers = {name: value for name, value in request.headers.items() if name.lower() != "host"}
        body = request.rfile.read(int(request.headers.get("Content-Length", 0)))
        with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=WITHIN)) as connection:
            connection.request(request.command, path, body or None, headers)
            response = connection.getresponse()
            return response.status, response.getheaders(), response.read()

    with serve(forward) as url:
        yield url + prefix

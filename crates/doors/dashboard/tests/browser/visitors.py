"""What the tests do in a browser, and beside it."""

from __future__ import annotations

import http.client
import os
import re
import ssl
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import parse_qs, urlencode, urlsplit

from clusters import WITHIN
from playwright.sync_api import Browser, Locator, Page, Playwright

CRATE = Path(__file__).resolve().parents[2]


def names_in(source: str) -> set[str]:
    """Returns the names of the pages that a file of the dashboard serves, so that no test can forget a new one."""
    arms = re.findall(r'^ +("[a-z-]*"(?: \| "[a-z-]*")*) =>', (CRATE / "src" / source).read_text(), re.MULTILINE)
    names = {name for arm in arms for name in re.findall('"([a-z-]*)"', arm)}
    assert len(names) > 10, f"cannot find the names in {source}"
    return names


ACTIONS = names_in("actions.rs")
#: Those that move data come last, so that the others have a quiet cluster.
ACTIONS_IN_ORDER = sorted(ACTIONS, key=lambda action: (action.endswith("-host"), action))


def chromium(playwright: Playwright) -> Browser:
    """Starts the Chromium that `CHROMIUM` names, or Debian's headless one. The full browser takes much longer."""
    path = os.environ.get("CHROMIUM", "/usr/bin/chromium-headless-shell")
    assert Path(path).exists(), f"there is no {path}: install that package, or set CHROMIUM to the path of a Chromium"
    return playwright.chromium.launch(executable_path=path, args=["--no-proxy-server", "--disable-gpu"])


def link(page: str, /, **values: str) -> str:
    return f"{page}?{urlencode(values)}" if values else page


def name_of(url: str) -> str:
    """Returns the name of the page that a URL leads to."""
    return urlsplit(url).path.rpartition("/")[2]


def main(page: Page) -> Locator:
    return page.get_by_role("main")


def title(page: Page) -> Locator:
    return page.get_by_role("heading", level=1)


def rows(page: Page, table: str) -> Locator:
    return page.get_by_role("region", name=table, exact=True).locator("tbody tr")


def offer(within: Page | Locator, name: str) -> Locator:
    """Returns the links and buttons that lead to a page or an action, whatever their text is."""
    return within.locator(f'a[href="./{name}"], a[href^="./{name}?"], [formaction="./{name}"]')


def submit(page: Page) -> Locator:
    """Returns the button that does an action."""
    return main(page).locator("form[method=post] button:not([type])")


def command(page: Page) -> Locator:
    return main(page).locator(".command code")


def cells(page: Page, table: str, heading: str) -> Locator:
    """Returns the cells of one column."""
    column = page.get_by_role("region", name=table, exact=True).get_by_role("columnheader", name=heading)
    return rows(page, table).locator(f"td:nth-child({column.evaluate('it => it.cellIndex + 1')})")


def search(page: Page, text: str) -> None:
    page.get_by_role("searchbox").fill(text)
    with page.expect_navigation():
        page.get_by_role("searchbox").press("Enter")


def refresh(page: Page) -> None:
    """Makes a live page update itself now, as it does when its tab is shown again, and waits until it has."""
    page.evaluate("refresh()")


def links(page: Page) -> list[str]:
    """Returns the URLs of all links to other pages, also of those in charts."""
    whole = "all => all.map(link => new URL(link.getAttribute('href'), location).href)"
    return page.locator('a[href]:not([href^="#"])').evaluate_all(whole)


def crawl(page: Page, start: str) -> Iterator[tuple[str, int]]:
    """Follows the links from `start`. Yields the URL and the status of each page while it is shown.

    Of the links that have the same page and the same names in their query, it follows only the first.
    """
    waiting, seen = [start], set()
    while waiting:
        url = waiting.pop(0)
        kind = (name_of(url), *sorted(parse_qs(urlsplit(url).query)))
        if kind in seen:
            continue
        seen.add(kind)

        if "download" in kind:
            # A file is not a page. It has payloads, so the browser must save it and never show it.
            file = page.request.get(url)
            assert file.ok, url
            assert file.headers["content-disposition"].startswith("attachment"), url
            continue

        response = page.goto(url)
        assert response, url
        waiting += links(page)
        yield url, response.status


def request(url: str, form: dict[str, str] | None = None, **headers: str) -> tuple[int, str]:
    """Makes a request by hand, a POST if it has a `form`. Returns the status and the body."""
    parts = urlsplit(url)
    if parts.scheme == "https":
        trusting = ssl._create_unverified_context()
        connection = http.client.HTTPSConnection(parts.netloc, timeout=WITHIN, context=trusting)
    else:
        connection = http.client.HTTPConnection(parts.netloc, timeout=WITHIN)
    try:
        headers = {name.replace("_", "-"): value for name, value in headers.items()}
        body = None if form is None else urlencode(form)
        connection.request("GET" if form is None else "POST", f"{parts.path}?{parts.query}", body, headers)
        response = connection.getresponse()
        return response.status, response.read().decode()
    finally:
        connection.close()


def cookies(page: Page) -> str:
    """Returns a copy of the visitor's cookies, as a thief would send them."""
    return "; ".join(f"{cookie['name']}={cookie['value']}" for cookie in page.context.cookies())

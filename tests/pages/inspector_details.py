"""Checks of the inspector's public URL, its folded headers and its escapes."""

import socket

from browser import eventually

# U+202E shows the text after it from right to left.
OVERRIDE = "\u202e"


def check_inspector_details(browser, page, proxy_port):
    """Expects an agent that serves the endpoint `web`."""

    def text():
        return browser.js("document.body ? document.body.innerText : ''")

    browser.visit(page, 1280)
    link = eventually("the public URL", lambda: browser.js("document.querySelector('#endpoints a')?.href"))
    assert link == f"http://web.localhost:{proxy_port}/", link

    head = f"POST /a{OVERRIDE}b?c=%E2%80%AEd HTTP/1.1\r\nhost: web.localhost\r\nx-note: e{OVERRIDE}f\r\n"
    with socket.create_connection(("127.0.0.1", proxy_port), timeout=5) as client:
        client.sendall(f"{head}content-length: 0\r\n\r\n".encode())
        assert client.recv(12) == b"HTTP/1.1 201"
    eventually("the escaped path", lambda: r"/a\u202eb" in text())
    browser.js("document.querySelector('#list > li').click()")
    eventually("the escaped header and parameter", lambda: r"e\u202ef" in text() and r"\u202ed" in text())
    assert OVERRIDE not in browser.js("document.body.textContent")

    assert "proxy headers" in text() and "x-forwarded-for" not in text()
    browser.js("document.querySelector('#detail summary').click()")
    eventually("the proxy's headers", lambda: "x-forwarded-for" in text())
    browser.quiet()

"""Checks of the cluster page's endpoint view."""

import json

from browser import eventually


def check_endpoint_view(browser, page, token, send_request, evil, shots):
    """Expects an endpoint `web` with one agent named `laptop`, to which `send_request` sends a request."""

    def text():
        return browser.js("document.body ? document.body.innerText : ''")

    def click(selector):
        query = f"document.querySelector({json.dumps(selector)})"
        eventually(selector, lambda: browser.js(f"{query} !== null"))
        browser.js(f"{query}.click()")

    def sign_in(url, width):
        browser.visit(url, width)
        eventually("the login form", lambda: browser.js("document.querySelector('#login')?.hidden === false"))
        browser.js(f"document.querySelector('#token').value = {json.dumps(token)}")
        click("#login button")

    def has_latency_line():
        send_request()
        return "L" in (browser.js("document.querySelector('#chart-latency .line')?.getAttribute('d')") or "")

    sign_in(page, 1280)
    click("#endpoints a[href='#endpoint=web']")
    eventually("the endpoint's agent", lambda: "Endpoint web" in text() and "laptop (agent-" in text())
    assert browser.js("document.querySelector('#endpoint-url a').href").startswith("http://web.localhost:")
    assert browser.js("document.querySelector('#endpoint-protection .badge').textContent") == "Open"
    assert browser.js("document.activeElement.id") == "endpoint-title"
    eventually("a line in the latency chart", has_latency_line)
    labels = browser.js("[...document.querySelectorAll('#endpoint [role=img]')].map((chart) => chart.ariaLabel)")
    assert len(labels) == 3 and all("peak" in label for label in labels), labels
    for theme in ("light", "dark"):
        browser.theme(theme)
        browser.audit()
        browser.picture(shots / f"endpoint-{theme}.png")
    click("nav a[href='#endpoints']")
    eventually("the overview", lambda: "(this node)" in text() and "Endpoint web" not in text())

    sign_in(f"{page}#endpoint=web", 360)
    eventually("the view from a link", lambda: "Traffic by node" in text())
    browser.audit()
    browser.fits(360)
    policy = [{"pattern": evil, "rules": [{"rule": evil, "summary": evil}]}]
    browser.js(f"""(() => {{
        const real = window.fetch;
        window.fetch = async (...args) =>
            Response.json({{ ...await (await real(...args)).json(), policy: {json.dumps(policy)} }});
    }})()""")
    eventually("markup shown as text", lambda: text().count(evil) == 3)
    assert browser.js("document.querySelectorAll('img').length") == 0
    browser.quiet()

"""Checks of the cluster page's health, endpoints and certificates, and of the error page."""

import json
import subprocess

from browser import eventually


def check_overview(browser, page, token, agent_command, folder, shots):
    """Adds more endpoints than a node lists to the open endpoint `web`. Only the last of them is open."""

    def texts(selector):
        found = f"[...document.querySelectorAll({json.dumps(selector)})]"
        return browser.js(f"{found}.filter((one) => one.checkVisibility()).map((one) => one.textContent)")

    def sign_in(width):
        browser.visit(page, width)
        eventually("the login form", lambda: browser.js("document.querySelector('#login')?.hidden === false"))
        browser.js(f"token.value = {json.dumps(token)}; document.querySelector('#login button').click()")
        eventually("the totals", lambda: texts("#health dd") == ["2 of 2", "601", "2"])

    listeners = [{"endpoint_id": f"site-{n:04}", "addr": 1, "basic_auth": "me:secret"} for n in range(600)]
    del listeners[-1]["basic_auth"]
    (folder / "many.yaml").write_text(json.dumps({"listeners": listeners}))
    agent = subprocess.Popen([*agent_command, f"--config.path={folder}/many.yaml"], stderr=subprocess.DEVNULL)
    try:
        sign_in(1280)
        eventually("a healthy cluster", lambda: texts("#health h2") == ["Healthy"])
        eventually("open endpoints first", lambda: texts(".badge") == ["Open"] * 2 + ["Protected: basic_auth"] * 18)
        assert "Ejected" not in texts("#endpoints th") and "Tenant" not in texts("#agents th")
        assert texts("#endpoints a[href^='http://web.localhost:']")
        browser.fits(1280)
        browser.js("document.querySelector('#endpoints .more').click()")
        assert len(texts(".badge")) == 120
        browser.js("filter.value = 'http://site-0598.localhost/'; filter.dispatchEvent(new Event('input'))")
        eventually("an endpoint that was not listed", lambda: texts("#endpoints td:first-child") == ["site-0598"])
        assert len(texts("#agents tbody tr")) == 1

        sign_in(360)
        assert texts("details[open] h2") == ["Endpoints"]
        assert browser.js("document.documentElement.scrollHeight") < 2000
        browser.audit()
        browser.picture(shots / "many-narrow.png")
        browser.js("document.querySelectorAll('details').forEach((one) => { one.open = true; })")
        browser.fits(360)
        browser.quiet()
    finally:
        agent.terminate()
        agent.wait()


def check_certificates(browser, page, token, shots):
    """Gives the page 17 valid certificates, an expired one and one that has failed."""

    def names():
        return browser.js("[...document.querySelectorAll('#certificates td:first-child')].map((td) => td.textContent)")

    valid = {"source": "acme", "state": "valid", "expires_at": 4_000_000_000}
    certificates = [{**valid, "name": f"site-{n}.example.com"} for n in range(17)]
    certificates.append({**valid, "name": "old.example.com", "expires_at": 1})
    certificates.append({**valid, "name": "bad.example.com", "error": "no such host"})
    browser.visit(page, 1280)
    eventually("the login form", lambda: browser.js("document.querySelector('#login')?.hidden === false"))
    browser.js(f"""(() => {{
        const real = window.fetch;
        window.fetch = async (path, options) =>
            path === "status/certificates" ? Response.json({json.dumps(certificates)}) : real(path, options);
    }})()""")
    browser.js(f"token.value = {json.dumps(token)}; document.querySelector('#login button').click()")
    eventually("only the certificates with a problem", lambda: names() == ["old.example.com", "bad.example.com"])
    browser.js("document.querySelector('#certificates').scrollIntoView()")
    browser.audit()
    browser.picture(shots / "certificates.png")
    browser.js("document.querySelector('#certificates .unfold').click()")
    assert len(names()) == 19
    browser.js("document.querySelector('#certificates .unfold').click()")
    browser.js("filter.value = 'site-16'; filter.dispatchEvent(new Event('input'))")
    eventually("a folded certificate that the filter finds", lambda: names() == ["site-16.example.com"])
    browser.quiet()


def check_error_page(browser, proxy_port, shots):
    for width, theme in ((1280, "light"), (360, "dark")):
        browser.theme(theme)
        browser.visit(f"http://nobody.localhost:{proxy_port}/", width)
        hop = eventually("the failed hop", lambda: browser.js("document.querySelector('.failed b')?.textContent"))
        assert hop == "Agent", hop
        browser.audit()
        browser.fits(width)
        browser.picture(shots / f"error-{theme}.png")

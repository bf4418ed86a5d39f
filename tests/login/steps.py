"""What a user does in Chromium to log in."""

import json
import signal
import sys

from login import providers
from pages.browser import eventually


def evaluate(browser, expression):
    """None while a navigation replaces the page. Chromium may then not respond at all."""
    signal.signal(signal.SIGALRM, lambda *_: sys.exit("no response"))
    signal.alarm(10)
    try:
        return browser.js(expression)
    except SystemExit:
        return None
    finally:
        signal.alarm(0)


def visit(browser, url):
    """Not `Page.navigate`, which gets no response if it overlaps another navigation."""
    evaluate(browser, f"window.isPrevious = true; location.href = {json.dumps(url)}")
    eventually(url, lambda: evaluate(browser, "!window.isPrevious && document.readyState == 'complete'"))


def click(browser, selector, before=""):
    steps = f"const button = document.querySelector('{selector}'); {before}; button.click(); return true"
    script = f"(() => {{ {steps} }})()"
    eventually(f"a button {selector}", lambda: evaluate(browser, script))


def page(browser, text):
    return eventually(
        f"a page with {text}", lambda: text in (body := evaluate(browser, "document.body.innerText") or "") and body
    )


def log_in(browser, provider, user):
    name = f"{user}@example.com" if provider.name == "dex" else user
    fill = f"button.form.{provider.field}.value = '{name}'; button.form.password.value = '{providers.PASSWORD}'"
    click(browser, "form:has([name=password]) [type=submit]", fill)
    if provider.consent:
        click(browser, provider.consent)

"""Checks of the cluster page's list of agents."""

import json
import subprocess

from browser import eventually


def check_agents_view(browser, page, token, agent_command, evil, shots):
    """Adds 51 agents to the one that the cluster has."""

    def names():
        return browser.js("[...document.querySelectorAll('#agents tbody tr')].map((row) => row.cells[0].textContent)")

    def search(text):
        browser.js(f"filter.value = {json.dumps(text)}; filter.dispatchEvent(new Event('input'))")

    flags = [[f"--connect.name=~site-{n:02}", f"--connect.labels=rack={n}"] for n in range(50)]
    flags.append([f"--connect.name={evil}", f"--connect.labels=note={evil}"])
    agents = [subprocess.Popen([*agent_command, *more], stderr=subprocess.DEVNULL) for more in flags]
    try:
        browser.visit(page, 1280)
        eventually("the login form", lambda: browser.js("document.querySelector('#login')?.hidden === false"))
        browser.js(f"token.value = {json.dumps(token)}; document.querySelector('#login button').click()")
        eventually("a full page", lambda: len(names()) == 50 and names()[0] == evil and names()[-1] == "~site-47")
        assert browser.js("document.querySelectorAll('img').length") == 0
        browser.audit()
        browser.js("document.querySelector('#agents').scrollIntoView()")
        browser.picture(shots / "agents.png")
        browser.js("document.querySelector('#agents-next').click()")
        eventually("the second page", lambda: names() == ["~site-48", "~site-49"])
        browser.js("document.querySelector('#agents-previous').click()")
        eventually("the first page", lambda: len(names()) == 50)
        search("RACK=49")
        eventually("an agent beyond the first page", lambda: names() == ["~site-49"])
        browser.quiet()
    finally:
        for agent in agents:
            agent.terminate()
        for agent in agents:
            agent.wait()

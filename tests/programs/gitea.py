"""Gitea with git and npm: login, push, a branch with a slash in its name, publishing and installing a scoped package"""

import base64
import json
import os

import requests
from common import STEP_SECONDS, UNPRIVILEGED, digest, pattern, sh, step

KIND = "http"
NEEDS = ["gitea", "git", "npm"]
PIP = ["requests"]
INIT = True

USER, PASSWORD = "anna", "wonderland"
CREDENTIALS = base64.b64encode(f"{USER}:{PASSWORD}".encode()).decode()
CONFIG = """
RUN_USER = nobody
[server]
HTTP_ADDR = 127.0.0.1
HTTP_PORT = {port}
DISABLE_SSH = true
[database]
DB_TYPE = sqlite3
[security]
INSTALL_LOCK = true
[cron.update_checker]
ENABLED = false
"""


def start(work, port):
    (work / "app.ini").write_text(CONFIG.format(port=port))
    gitea = [*UNPRIVILEGED, "env", f"HOME={work}", "gitea", "--work-path", work, "--config", work / "app.ini"]
    sh([*gitea, "migrate"])
    account = ["--username", USER, "--password", PASSWORD, "--email", "anna@example.com"]
    sh([*gitea, "admin", "user", "create", *account, "--must-change-password=false"])
    yield [*gitea, "web"]


def api(way, method, path, body=None):
    url = way.url(f"/api/v1{path}")
    response = requests.request(method, url, json=body, auth=(USER, PASSWORD), timeout=STEP_SECONDS)
    response.raise_for_status()
    return response.json()


def npm(way, folder, *arguments):
    registry = f"/api/packages/{USER}/npm/"
    options = [f"--registry={way.url(registry)}", f"--//{way.authority}{registry}:_auth={CREDENTIALS}"]
    # Gitea links to tarballs at its one configured URL, which would bypass Piko.
    options += ["--replace-registry-host=always", "--no-audit", "--no-update-notifier", "--fetch-retries=0"]
    # A home for each command, so that nothing comes from npm's cache or the user's settings.
    env = {name: os.environ[name] for name in ("PATH", "NODE_EXTRA_CA_CERTS")} | {"HOME": f"{folder}-home"}
    sh(["npm", *arguments, *options], cwd=folder, env=env)


def package(way, name):
    folder = way.work / name
    folder.mkdir()
    (folder / "package.json").write_text(json.dumps({"name": f"@{way.slug}/{name}", "version": "1.0.0"}))
    return folder


@step
def login(way):
    with requests.Session() as session:
        form = {"user_name": USER, "password": PASSWORD}
        session.post(way.url("/user/login"), data=form, headers={"Origin": way.url("")}, timeout=STEP_SECONDS)
        response = session.get(way.url("/user/settings"), allow_redirects=False, timeout=STEP_SECONDS)
    assert response.status_code == 200, response.status_code


@step
def push(way):
    api(way, "POST", "/user/repos", {"name": way.slug, "auto_init": True})
    git = ["git", "-c", f"http.extraHeader=Authorization: Basic {CREDENTIALS}"]
    sh([*git, "clone", way.url(f"/{USER}/{way.slug}.git"), way.work / "clone"])
    sh([*git, "push", "origin", "HEAD:refs/heads/feature/one"], cwd=way.work / "clone")


@step
def branch_with_an_encoded_slash(way):
    return api(way, "GET", f"/repos/{USER}/{way.slug}/branches/feature%2Fone")["name"]


@step
def publish_a_scoped_package(way):
    folder = package(way, "library")
    (folder / "data").write_bytes(pattern(200_000))
    npm(way, folder, "publish")


@step
def install_a_scoped_package(way):
    folder = package(way, "app")
    npm(way, folder, "install", f"@{way.slug}/library")
    return digest(folder / f"node_modules/@{way.slug}/library/data")

"""Next.js: Server Action form posts, with its check of `Origin`, and redirects (`host_header`, `rewrite_responses`)"""

import os
import re

import requests
from common import STEP_SECONDS, step

KIND = "http"
NEEDS = ["node", "npm"]
PIP = ["requests"]
LISTENER = {"host_header": "service", "rewrite_responses": True}
DIRECT_HOST = "localhost"

FILES = {
    "layout.js": "export default function Layout({children}) { return <html><body>{children}</body></html>; }",
    "page.js": """
import {redirect} from "next/navigation";

export default function Page() {
  async function save(form) {
    "use server";
    redirect(`/saved?name=${form.get("name")}`);
  }
  return <form action={save}><input name="name"/></form>;
}
""",
    "away/route.js": 'export function GET(request) { return Response.redirect(new URL("/login", request.url)); }',
}


def start(work, port):
    for name, text in FILES.items():
        path = work / "app" / name
        path.parent.mkdir(exist_ok=True)
        path.write_text(text)
    (work / "package.json").write_text("{}")
    (work / "node_modules").symlink_to(os.environ["NODE_PATH"])
    # Turbopack does not follow a link out of the project.
    dev = ["node_modules/.bin/next", "dev", "--webpack", "--hostname", "127.0.0.1", "--port", port]
    yield ["env", "NEXT_TELEMETRY_DISABLED=1", *dev]


def submit(way, origin):
    """Posts the form as a browser without JavaScript does."""
    page = requests.get(way.url("/"), timeout=STEP_SECONDS).text
    action = re.search(r'name="(\$ACTION_ID_\w+)"', page)[1]
    form = {action: (None, ""), "name": (None, "anna")}
    headers = {"Origin": origin}
    response = requests.post(way.url("/"), files=form, headers=headers, allow_redirects=False, timeout=STEP_SECONDS)
    return response.status_code, response.headers.get("Location")


@step
def a_form_of_its_own_page(way):
    outcome = submit(way, way.url(""))
    assert outcome == (303, "/saved?name=anna"), outcome
    return outcome


@step
def a_form_of_another_site(way):
    outcome = submit(way, "http://other.example")
    assert outcome[0] >= 400, outcome
    return outcome


@step
def a_redirect_to_its_own_address(way):
    response = requests.get(way.url("/away"), allow_redirects=False, timeout=STEP_SECONDS)
    return response.status_code, response.headers["Location"].removeprefix(way.url(""))

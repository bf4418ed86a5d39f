"""Vite's development server: page, modules, hot reload over WebSocket, host check (`host_header`)"""

import json
import re

import requests
import websocket

from common import WAYS, step

KIND = "http"
NEEDS = ["node", "npm"]
PIP = ["requests", "websocket-client"]
# It answers to names that it knows, and has one for those who ask it directly.
LISTENER = {"host_header": "localhost"}
DIRECT_HOST = "localhost"

SERVER = r'''
const [root, port] = process.argv.slice(1);
const listen = {host: "127.0.0.1", port: Number(port), strictPort: true};
require("vite").createServer({root, configFile: false, logLevel: "warn", server: listen}).then(server => server.listen());
'''


def start(work, port):
    site = work / "site"
    site.mkdir()
    (site / "index.html").write_text('<html><body><p id="at"></p><script type="module" src="/main.ts"></script></body></html>')
    (site / "main.ts").write_text('import { word } from "./word";\nconst at: HTMLElement = document.getElementById("at")!;\nat.textContent = word;\n'
                                  "import.meta.hot?.accept();\n" + "".join(f'import "./edited{n}";\n' for n in range(len(WAYS))))
    # One for each way: Vite ignores a file's second change within 50 ms.
    for n in range(len(WAYS)):
        (site / f"edited{n}.ts").write_text("export {};\n")
    (site / "word.ts").write_text('export const word: string = "one";\n')
    yield ["node", "-e", SERVER, site, port]


def get(way, path, **headers):
    answer = requests.get(way.url(path), headers=headers, timeout=30)
    return answer.status_code, re.sub(r"\?t=\d+", "", answer.text)


def hot(way, origin, token=None):
    """The connection by which a page learns of changes. The page has a token, which its script names."""
    if token is None:
        token = re.search(r'wsToken = "([^"]+)"', get(way, "/@vite/client")[1])[1]
    return websocket.create_connection(way.url(f"/?token={token}", "ws"), timeout=30, origin=origin, subprotocols=["vite-hmr"])


@step
def page(way):
    return get(way, "/", Accept="text/html")


@step
def module(way):
    # Its types are gone, and its imports are paths.
    return get(way, "/main.ts")[0], "HTMLElement" not in get(way, "/main.ts")[1], '"/word.ts' in get(way, "/main.ts")[1]


@step
def a_module_that_has_not_changed(way):
    answer = requests.get(way.url("/word.ts"), timeout=30)
    return requests.get(way.url("/word.ts"), headers={"If-None-Match": answer.headers["ETag"]}, timeout=30).status_code


@step
def hot_reload(way):
    edited = f"edited{WAYS.index(way.name)}.ts"
    get(way, "/main.ts"), get(way, f"/{edited}")
    ws = hot(way, way.url(""))
    seen = [json.loads(ws.recv())["type"]]
    word = way.work.parent / "site" / edited
    word.write_text(f'export const word: string = "{way.name}";\n')
    update = json.loads(ws.recv())
    ws.close()
    seen.append([(one["type"], one["path"], one["acceptedPath"]) for one in update.get("updates", [])])
    return seen, way.name in get(way, f"/{edited}")[1]


@step
def another_sites_page_gets_no_news(way):
    try:
        hot(way, "http://evil.example", "guessed").close()
        return "taken"
    except websocket.WebSocketBadStatusException as e:
        return e.status_code

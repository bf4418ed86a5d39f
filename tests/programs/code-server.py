"""code-server: login, the workbench, and its WebSocket, which compares `Origin` with the forwarded host"""

import contextlib
import json
import os
import re
import shutil
import struct
import uuid
from urllib.parse import urljoin

import requests
import websocket
from common import STEP_SECONDS, digest, step

KIND = "http"
NEEDS = ["code-server"]
PIP = ["requests", "websocket-client"]
INIT = True

PASSWORD = "wonderland"
# A message of VS Code's remote protocol starts with its type, ID, acknowledgment and length.
HEADER = struct.Struct(">BIII")
CONTROL = 2


def start(work, port):
    # conda-forge's launcher needs the Node.js that is installed beside it.
    path = f"{os.path.dirname(shutil.which('code-server'))}:{os.environ['PATH']}"
    env = ["env", "-i", f"PATH={path}", f"HOME={work}", f"PASSWORD={PASSWORD}"]
    offline = ["--disable-telemetry", "--disable-update-check"]
    yield [*env, "code-server", f"--bind-addr=127.0.0.1:{port}", f"--extensions-dir={work}/extensions", *offline]


def log_in(way):
    form = {"password": PASSWORD}
    response = requests.post(way.url("/login"), data=form, allow_redirects=False, timeout=STEP_SECONDS)
    assert response.status_code == 302, response.status_code
    return response.cookies


def connect(way, origin):
    cookie = "; ".join(f"{name}={value}" for name, value in log_in(way).items())
    url = way.url(f"/?reconnectionToken={uuid.uuid4()}&reconnection=false&skipWebSocketFrames=false", "ws")
    return websocket.create_connection(url, origin=origin, cookie=cookie, timeout=STEP_SECONDS)


@step
def redirect_to_login(way):
    url = requests.get(way.url("/"), timeout=STEP_SECONDS).url
    assert url == way.url("/login"), url


@step
def workbench(way):
    cookies = log_in(way)
    page = requests.get(way.url("/"), cookies=cookies, timeout=STEP_SECONDS)
    path = re.search(r'href="([^"]+/workbench\.css)"', page.text)[1]
    style = requests.get(urljoin(page.url, path), cookies=cookies, timeout=STEP_SECONDS)
    style.raise_for_status()
    return digest(style.content)


@step
def websocket_of_its_own_page(way):
    with contextlib.closing(connect(way, way.url(""))) as connection:
        message = json.dumps({"type": "auth", "auth": "", "data": ""}).encode()
        connection.send_binary(HEADER.pack(CONTROL, 0, 0, len(message)) + message)
        while b'"type":"sign"' not in connection.recv():
            pass


@step
def websocket_of_another_site(way):
    try:
        connect(way, "https://other.example").close()
    except websocket.WebSocketBadStatusException as error:
        return error.status_code
    raise AssertionError("the handshake succeeded")

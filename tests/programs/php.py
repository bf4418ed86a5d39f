"""PHP's own server: header names by their spelling, forms, uploads and an empty POST"""

import requests

from common import pattern, step

KIND = "http"
NEEDS = ["php"]
PIP = ["requests"]

SCRIPT = """<?php
$headers = getallheaders();
echo json_encode([
    "headers" => array_map(fn($name) => $headers[$name] ?? null, ["Authorization", "X-Api-Key"]),
    "has_length" => isset($headers["Content-Length"]),
    "user" => $_SERVER["PHP_AUTH_USER"] ?? null,
    "form" => $_POST,
    "cookies" => $_COOKIE,
    "files" => array_map(fn($file) => sha1_file($file["tmp_name"]), $_FILES),
]);
"""


def start(work, port):
    (work / "index.php").write_text(SCRIPT)
    yield ["php", "-S", f"127.0.0.1:{port}", "-t", work]


def seen(way, method, **request):
    return requests.request(method, way.url("/"), timeout=30, **request).json()


@step
def headers_by_name(way):
    return seen(way, "GET", auth=("guest", "secret"), headers={"X-Api-Key": "k"})


@step
def form(way):
    return seen(way, "POST", data={"a[]": ["1", "ü"]}, cookies={"one": "1", "two": "2"})


@step
def upload(way):
    return seen(way, "POST", files={"file": pattern(1 << 20)})


@step
def empty_post(way):
    return seen(way, "POST")

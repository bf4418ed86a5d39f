"""Ollama without a model: its checks of `Host` and `Origin`, and the upload of a model file (`host_header`)"""

import hashlib

import requests
from common import STEP_SECONDS, pattern, step

KIND = "http"
NEEDS = ["ollama"]
PIP = ["requests"]
# On loopback, it responds 403 to any host name that is not local.
LISTENER = {"host_header": "service"}
DIRECT_HOST = "localhost"


def start(work, port):
    yield ["env", f"HOME={work}", f"OLLAMA_MODELS={work}/models", f"OLLAMA_HOST=127.0.0.1:{port}", "ollama", "serve"]


def request(way, method, path, status, **options):
    response = requests.request(method, way.url(path), timeout=STEP_SECONDS, **options)
    assert response.status_code == status, response.status_code
    return response.text


@step
def list_models(way):
    return request(way, "GET", "/api/tags", 200)


@step
def upload_a_model_file(way):
    data = way.name.encode() + pattern(8_000_000)
    path = f"/api/blobs/sha256:{hashlib.sha256(data).hexdigest()}"
    request(way, "POST", path, 201, data=data)
    request(way, "HEAD", path, 200)


@step
def chat_with_a_missing_model(way):
    chat = {"model": "missing", "messages": [{"role": "user", "content": "hello"}]}
    return request(way, "POST", "/v1/chat/completions", 404, json=chat)


@step
def a_request_of_another_site(way):
    request(way, "GET", "/api/tags", 403, headers={"Origin": "https://other.example"})

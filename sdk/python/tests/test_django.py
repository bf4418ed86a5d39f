"""Django on both of its interfaces, and gunicorn's forked workers behind `forward`."""

from asyncio import to_thread

import piko
import pytest
from django.conf import settings
from django.core.asgi import get_asgi_application
from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse
from django.urls import path
from support import TIMEOUT, eventually, script, with_asyncio

CSRF_TOKEN = "a" * 32


def echo(request, name):
    return HttpResponse(f"{request.build_absolute_uri()} {request.get_port()} {request.POST['text']}")


urlpatterns = [path("<name>", echo)]
settings.configure(
    ROOT_URLCONF=__name__,
    ALLOWED_HOSTS=[".example.com"],
    MIDDLEWARE=["django.middleware.csrf.CsrfViewMiddleware"],
    # With it, the referer must match the server's port.
    CSRF_COOKIE_DOMAIN=".example.com",
    LOGGING_CONFIG=None,
)


@pytest.mark.parametrize("create_app", [get_wsgi_application, get_asgi_application])
@with_asyncio
async def test_django_accepts_a_form_over_https(node, create_app):
    headers = {
        "x-forwarded-proto": "https",
        "referer": "https://django.example.com/",
        "cookie": f"csrftoken={CSRF_TOKEN}",
        "content-type": "application/x-www-form-urlencoded",
    }
    form = f"text=hello&csrfmiddlewaretoken={CSRF_TOKEN}".encode()
    async with await piko.start_server(create_app(), "django"):
        response = await to_thread(node.fetch, "django", "/caf%C3%A9", form, headers)
    assert response == b"https://django.example.com/caf%C3%A9 443 hello"


def test_gunicorn_recycles_workers_inside_a_with_block(node, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    source = """
        import os, piko
        from gunicorn.app.base import BaseApplication

        def app(environ, start_response):
            start_response("200 OK", [])
            return [str(os.getpid()).encode()]

        class Application(BaseApplication):
            def load_config(self):
                self.cfg.set("bind", "unix:app.sock")
                self.cfg.set("max_requests", 1)
                self.cfg.set("when_ready", lambda arbiter: print("ready"))

            def load(self):
                return app

        with piko.forward("gunicorn", f"unix:{os.path.abspath('app.sock')}"):
            Application().run()
    """
    with script(source) as process:
        assert process.stdout.readline() == "ready\n"
        assert len({node.fetch("gunicorn") for _ in range(3)}) == 3
        process.terminate()
        assert process.wait(TIMEOUT) == 0
    eventually(lambda: not node.has_endpoint("gunicorn"))

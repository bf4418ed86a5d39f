"""WebDAV (Apache's mod_dav) with cadaver and requests: COPY, MOVE, locks, saving with the ETag that was read"""

import requests
from common import INIT_WITH_POLICIES, STEP_SECONDS, UNPRIVILEGED, sh, step, until

KIND = "http"
NEEDS = ["apache2", "cadaver"]
PIP = ["requests"]
INIT = True

MODULES = ["mpm_event", "authz_core", "dav", "dav_fs"]
CONFIG = """
ServerName localhost
Listen 127.0.0.1:{port}
PidFile pid
ErrorLog error.log
DocumentRoot files
DavLockDB locks
<Directory {work}/files>
  Dav On
  ForceType text/plain
</Directory>
"""
TEXT = "a line of notes\n" * 500
LOCK = '<lockinfo xmlns="DAV:"><lockscope><exclusive/></lockscope><locktype><write/></locktype></lockinfo>'


def start(work, port):
    (work / "files").mkdir()
    modules = "".join(f"LoadModule {name}_module /usr/lib/apache2/modules/mod_{name}.so\n" for name in MODULES)
    (work / "httpd.conf").write_text(modules + CONFIG.format(work=work, port=port))
    yield [*UNPRIVILEGED, "apache2", "-d", work, "-f", "httpd.conf", "-DFOREGROUND"]


def url(way, name):
    return way.url(f"/{way.slug}/{name}")


def expect(status, way, method, name, headers=None, body=None):
    response = requests.request(method, url(way, name), headers=headers, data=body, timeout=STEP_SECONDS)
    assert response.status_code == status, f"{method} {name}: {response.status_code}, expected {status}"
    return response


def read_etag(way, name):
    identity = {"Accept-Encoding": "identity"}
    # Apache's tag is weak for a second after a write.
    until("the ETag is strong", lambda: expect(200, way, "HEAD", name, identity).headers["ETag"].startswith('"'))
    response = expect(200, way, "GET", name)
    assert ("Content-Encoding" in response.headers) == (way.name == INIT_WITH_POLICIES), response.headers
    return response.headers["ETag"]


@step
def put_and_list(way):
    expect(201, way, "MKCOL", "")
    for name in ("notes", "draft", "locked", "shared"):
        expect(201, way, "PUT", name, body=TEXT)
    return expect(207, way, "PROPFIND", "", {"Depth": "1"}).text.count("<D:href>")


@step
def copy_and_move(way):
    expect(201, way, "COPY", "notes", {"Destination": url(way, "copy")})
    expect(412, way, "COPY", "notes", {"Destination": url(way, "copy"), "Overwrite": "F"})
    expect(201, way, "MOVE", "copy", {"Destination": url(way, "a%20%C3%BC")})
    assert expect(200, way, "GET", "a ü").text == TEXT


@step
def move_onto_a_locked_file(way):
    token = expect(200, way, "LOCK", "locked", body=LOCK).headers["Lock-Token"]
    expect(423, way, "PUT", "locked", body="new")
    target = url(way, "locked")
    expect(204, way, "MOVE", "draft", {"Destination": target, "If": f"<{target}> ({token})"})


@step
def cadaver(way):
    commands = "copy notes one\nmove one two\nlock two\nunlock two\nget two back\nquit\n"
    output = sh(["cadaver", url(way, "")], input=commands, cwd=way.work)
    assert output.count("succeeded") == 5, output
    assert (way.work / "back").read_text() == TEXT


@step
def revalidate(way):
    tag = read_etag(way, "notes")
    assert expect(304, way, "GET", "notes", {"If-None-Match": tag}).headers["ETag"] == tag


@step
def save_with_if_match(way):
    condition = {"If-Match": read_etag(way, "notes")}
    expect(204, way, "PUT", "notes", condition, "new")
    expect(412, way, "PUT", "notes", condition, "stale")


@step
def save_with_if(way):
    condition = {"If": f"([{read_etag(way, 'shared')}])"}
    expect(204, way, "PUT", "shared", condition, "new")
    expect(412, way, "PUT", "shared", condition, "stale")

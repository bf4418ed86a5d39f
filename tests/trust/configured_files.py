"""Scenarios that damage a configuration file, or a file of keys that the configuration names."""

import base64
from dataclasses import replace
from random import Random

from attempts import Join, Request
from damage import RELOADS
from lab import Lab
from scenario import CLIENT_AUTH, CLIENT_TOKEN, IP_RULES, OUTSIDE, Scenario, guarded, with_token

# This is the user alice with the password wonderland.
HTPASSWD = "alice:$2y$04$abcdefghijklmnopqrstuujZkTwHUiJ9XdZPwKfcfDo7dMp5DjlTu\n"


def with_password(credentials: str) -> Request:
    return OUTSIDE.adding(("Authorization", f"Basic {base64.b64encode(credentials.encode()).decode()}"))


class Configuration(Scenario):
    """The guard is in the file `home`, which is the main file or one that `include` leads to."""

    triggers = RELOADS
    can_be_cut = False

    def __init__(self, random: Random, file: str, include: str, home: str):
        self.file = file
        guard = random.choice([*map(guarded, IP_RULES), {"proxy": {"auth": CLIENT_AUTH}}])
        if "auth" in guard["proxy"]:
            self.control = with_token(CLIENT_TOKEN)
        included = f"{include}/office.yaml" if include == "conf.d" else include
        # Both files have a further setting, so the merged configuration is not empty after either is damaged.
        self.contents = {
            "server.yaml": {"include": [include], "grace_period": "50s"},
            included: {"shutdown_delay": "0s"},
        }
        self.contents[home] |= guard

    def prepare(self, lab: Lab) -> None:
        for name, content in self.contents.items():
            lab.write(name, content)


class KeySet(Scenario):
    """The proxy port verifies tokens with a key set file."""

    file = "clients.key.jwks.json"
    control = with_token(CLIENT_TOKEN)

    def __init__(self, random: Random):
        self.denied = random.choice([OUTSIDE, with_token(replace(CLIENT_TOKEN, key="admin.key"))])

    def prepare(self, lab: Lab) -> None:
        lab.write("server.yaml", {"proxy": {"auth": CLIENT_AUTH}})


class Passwords(Scenario):
    """The endpoint requires a password from a file."""

    file = "shop.htpasswd"
    control = with_password("alice:wonderland")

    def __init__(self, random: Random):
        self.denied = random.choice([OUTSIDE, *map(with_password, ["alice:", "alice:guess", ":"])])

    def prepare(self, lab: Lab) -> None:
        lab.write(self.file, HTPASSWD)
        lab.write("server.yaml", guarded({"any_of": [{"basic_auth": {"file": self.file}}]}))


class Authority(Scenario):
    """The proxy port, or only the endpoint, requires a certificate from the CA in a file."""

    control = replace(OUTSIDE, tls=True, certificate="staff/alice")

    def __init__(self, random: Random, file: str):
        self.file = file
        self.denied = replace(self.control, certificate=random.choice([None, "strangers/alice"]))

    def prepare(self, lab: Lab) -> None:
        lab.run("cert", "new", "node")
        for directory in ("staff", "strangers"):
            lab.run("cert", "new", "alice", "--client", "--dir", directory)
        lab.path(self.file).write_text(lab.path("staff/ca.pem").read_text())
        tls = {"cert": "certs/node.pem", "key": "certs/node-key.pem"}
        if self.file == "client-cas.pem":
            config = {"proxy": {"tls": tls | {"client_cas": self.file}}}
        else:
            config = guarded({"any_of": [{"client_cert": {"ca_file": self.file, "names": ["alice"]}}]})
            config["proxy"]["tls"] = tls
        lab.write("server.yaml", config)


class ClusterSecret(Scenario):
    """Only a node with the secret from a file may join."""

    file = "cluster.secret"
    # On a busy machine, the timeout can only hide a failure. It cannot cause one, because the control has the default.
    denied = Join(("--cluster.join-timeout=1s",))
    control = Join((f"--cluster.secret-file={file}",))
    target = None

    def prepare(self, lab: Lab) -> None:
        lab.run("cluster", "secret", "new", self.file)
        lab.write("server.yaml", {"cluster": {"secret_file": self.file}})

    def start_agents(self, lab: Lab) -> None:
        """Start none, because the attempts need no endpoint."""

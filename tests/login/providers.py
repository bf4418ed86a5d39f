"""Real identity providers. Each has the users `seller`, who is in the group `sales`, and `guest`."""

import json
import os
import pathlib
import re
import shutil

HERE = pathlib.Path(__file__).resolve().parent
GUIDE = (HERE.parent.parent / "docs/guides/login.md").read_text()
SECRET = "the-client-secret"
PASSWORD = "password"
# Of PASSWORD.
HASH = "$2a$10$2b2cU8CPhOTaGrs1HRQuAueS7JTT5ZHsHSzYiFPm1leZck7Mc8T4W"


class Provider:
    # Keys to add to the guide's login.
    settings = ""
    # The names of the login form's user field, and the selectors of the buttons that follow the form and a logout.
    field, consent, confirm_logout = "login", None, None
    has_logout = True
    path = ""


class OidcProvider(Provider):
    """npm's `oidc-provider`."""

    name = "oidc-provider"
    consent, confirm_logout = "[value=consent] ~ button", "button[name=logout]"
    missing = None if (HERE / "node_modules").exists() else "run `npm ci --prefix tests/login`"

    def command(self, _folder, port, callbacks):
        return ["node", HERE / "provider.mjs", str(port), " ".join(callbacks), SECRET]


class Keycloak(Provider):
    """Rotates refresh tokens, and has `seller` in 400 further groups."""

    name, field, path = "keycloak", "username", "/realms/staff"
    missing = None if os.environ.get("KEYCLOAK") else "set KEYCLOAK to an unpacked keycloak-quarkus-dist"

    def command(self, folder, port, callbacks):
        groups = [f"engineering-platform-team-{i:03}-readers" for i in range(400)] + ["sales"]
        user = {"enabled": True, "emailVerified": True, "firstName": "A", "lastName": "User"}
        user["credentials"] = [{"type": "password", "value": PASSWORD}]
        claim = {"claim.name": "groups", "full.path": "false", "id.token.claim": "true", "userinfo.token.claim": "true"}
        mapper = {"name": "groups", "protocol": "openid-connect", "protocolMapper": "oidc-group-membership-mapper"}
        client = {"clientId": "piko", "secret": SECRET, "redirectUris": callbacks}
        realm = {
            "realm": "staff",
            "enabled": True,
            "accessTokenLifespan": 10,
            "revokeRefreshToken": True,
            "groups": [{"name": name} for name in groups],
            "clients": [client | {"protocolMappers": [mapper | {"config": claim}]}],
            "users": [
                user | {"username": name, "email": f"{name}@example.com", "groups": of_user}
                for name, of_user in [("seller", groups), ("guest", [])]
            ],
        }
        home = shutil.copytree(os.environ["KEYCLOAK"], folder / "keycloak", ignore=shutil.ignore_patterns("data"))
        (home / "data/import").mkdir(parents=True)
        (home / "data/import/staff-realm.json").write_text(json.dumps(realm))
        return [home / "bin/kc.sh", "start-dev", "--import-realm", "--http-host=127.0.0.1", f"--http-port={port}"]


class Dex(Provider):
    name, has_logout = "dex", False
    missing = None if os.environ.get("DEX") else "set DEX to the path of the program"
    settings = re.search(r"^\| Dex \|.*?`(scopes: .*?)`", GUIDE, re.M)[1]

    def command(self, folder, port, callbacks):
        config = {
            "issuer": f"http://127.0.0.1:{port}",
            "storage": {"type": "memory"},
            "web": {"http": f"127.0.0.1:{port}"},
            "expiry": {"idTokens": "10s"},
            "oauth2": {"skipApprovalScreen": True},
            "staticClients": [{"id": "piko", "name": "Piko", "secret": SECRET, "redirectURIs": callbacks}],
            "enablePasswordDB": True,
            "staticPasswords": [
                {"email": f"{name}@example.com", "hash": HASH, "username": name, "userID": name, "groups": groups}
                for name, groups in [("seller", ["sales"]), ("guest", [])]
            ],
        }
        (folder / "dex.json").write_text(json.dumps(config))
        return [os.environ["DEX"], "serve", folder / "dex.json"]


ALL = [OidcProvider(), Keycloak(), Dex()]

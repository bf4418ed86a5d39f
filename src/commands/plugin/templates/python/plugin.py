"""A Piko plugin that responds to /hello, and asks a backend who is behind a request's token."""

import json

import piko


@piko.register
class Hello(piko.Plugin):
    def __init__(self, config: str) -> None:
        self.greeting: str = json.loads(config or "{}").get("greeting", "hello")

    def on_request(self, request: piko.Request) -> piko.Verdict:
        if request.path == "/hello":
            return piko.Response(200, self.greeting + " from {{name}}\n")
        request.set_header("x-plugin", "{{name}}")
        # Only this plugin may name the user.
        request.remove_header("x-user")
        token = request.header("authorization")
        if token is None:
            return None

        response = piko.fetch("users", "/whoami", headers={"authorization": token})
        if response.status == 401:
            return piko.Response(401, "invalid token\n")
        if not response.ok:
            raise RuntimeError(f"users responded with {response.status}")
        name = response.json()["name"]
        piko.log.info(f"authenticated {name}")
        request.set_header("x-user", name)
        return None

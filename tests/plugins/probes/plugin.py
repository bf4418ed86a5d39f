"""A plugin for tests/plugins/interpreters, which expects the `raise` on line 20."""

import random
import time
import uuid

from wit_world import exports
from wit_world.imports.types import Response, Verdict_Respond


class Lifecycle(exports.Lifecycle):
    def init(self, config):
        pass


class RequestHook(exports.RequestHook):
    def on_request(self, req):
        path = req.path_with_query()
        if path == "/throw":
            raise ValueError("probe error")
        if path == "/print":
            print("probe output")
        values = {"/time": int(time.time()), "/random": random.random(), "/uuid": uuid.uuid4()}
        return Verdict_Respond(Response(200, [], f"{values.get(path)}\n".encode()))

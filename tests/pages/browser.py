"""Chromium for tests of our pages: spoken to by the DevTools protocol over two pipes, nothing to install but Debian's `chromium`."""

import base64
import json
import os
import pathlib
import subprocess
import sys
import time

sys.path.append(str(pathlib.Path(__file__).resolve().parents[1] / "support"))
from testkit import free_port as free


class Browser:
    """Chromium, spoken to by the DevTools protocol over two pipes."""

    def __init__(self, folder, *flags):
        theirs, self.to = os.pipe()
        self.come, ours = os.pipe()
        for end in (theirs, ours):
            os.set_inheritable(end, True)
        words = f'exec chromium --headless --no-sandbox --disable-gpu --user-data-dir={folder}/chromium --remote-debugging-pipe "$@" 3<&{theirs} 4>&{ours} 2>{folder}/log'
        self.process = subprocess.Popen(["bash", "-c", words, "chromium", *flags], pass_fds=(theirs, ours))
        os.close(theirs)
        os.close(ours)
        self.rest, self.number, self.said = b"", 0, []
        target = self.ask("Target.createTarget", url="about:blank")["targetId"]
        self.session = self.ask("Target.attachToTarget", targetId=target, flatten=True)["sessionId"]
        for domain in ("Runtime", "Log", "Page"):
            self.ask(f"{domain}.enable")

    def ask(self, method, **params):
        self.number += 1
        message = {"id": self.number, "method": method, "params": params}
        if hasattr(self, "session"):
            message["sessionId"] = self.session
        os.write(self.to, json.dumps(message).encode() + b"\0")
        while True:
            while b"\0" not in self.rest:
                self.rest += os.read(self.come, 1 << 16) or sys.exit("Chromium has ended")
            one, self.rest = self.rest.split(b"\0", 1)
            told = json.loads(one)
            if told.get("method") in ("Runtime.exceptionThrown", "Log.entryAdded"):
                self.said.append(told["params"])
            if told.get("id") == self.number:
                return told["result"] if "result" in told else sys.exit(f"{method}: {told['error']}")

    def js(self, expression):
        result = self.ask("Runtime.evaluate", expression=expression, returnByValue=True, awaitPromise=True)
        if "exceptionDetails" in result:
            sys.exit(f"{expression}: {result['exceptionDetails']}")
        return result["result"].get("value")

    def visit(self, url, width):
        self.ask("Emulation.setDeviceMetricsOverride", width=width, height=900, deviceScaleFactor=1, mobile=False)
        self.ask("Page.navigate", url="about:blank")
        self.ask("Page.navigate", url=url)

    def theme(self, name):
        self.ask("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": name}])

    def fits(self, width):
        if (found := self.js("document.documentElement.scrollWidth")) > width:
            sys.exit(f"the narrow page is {found} px wide")

    def audit(self):
        """What axe-core (npm) finds, where AXE names its file."""
        if not (axe := os.environ.get("AXE")):
            return
        self.ask("Runtime.evaluate", expression=pathlib.Path(axe).read_text())
        found = self.js("axe.run().then((told) => told.violations.map((one) => [one.id, one.help, one.nodes.map((node) => node.html + ' ' + node.failureSummary)]))")
        if found:
            sys.exit(f"axe finds: {json.dumps(found, indent=1)}")

    def quiet(self):
        if self.said:
            sys.exit(f"the console says: {self.said}")

    def key(self, key):
        for kind in ("keyDown", "keyUp"):
            self.ask("Input.dispatchKeyEvent", type=kind, key=key, text=key if kind == "keyDown" else "")

    def mouse(self, kind, x, y):
        self.ask("Input.dispatchMouseEvent", type=kind, x=x, y=y, button="left", clickCount=1)

    def picture(self, path):
        path.write_bytes(base64.b64decode(self.ask("Page.captureScreenshot")["data"]))


def eventually(what, check):
    for _ in range(300):
        try:
            if found := check():
                return found
        except OSError:
            pass
        time.sleep(0.1)
    sys.exit(f"never: {what}")

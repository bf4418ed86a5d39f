"""Run tools/image against a fake container engine."""

import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

IMAGE_TOOL = Path(__file__).resolve().parents[2] / "tools/image"


def dockerfile_build_tag(env: dict[str, str]) -> str:
    """Return the tag that is built on a machine without cargo."""
    with tempfile.TemporaryDirectory() as path:
        for program in ("bash", "dirname", "echo", "env", "uname"):
            Path(path, program).symlink_to(shutil.which(program))
        env = {"PATH": path, "ENGINE": "echo", **env}
        arguments = subprocess.check_output([IMAGE_TOOL], env=env, text=True).split()
    return arguments[arguments.index("-t") + 1]


class ImageTest(unittest.TestCase):
    def test_dockerfile_build_uses_the_requested_tag(self) -> None:
        self.assertEqual(dockerfile_build_tag({"IMAGE": "example.com/piko:1"}), "example.com/piko:1")

    def test_tag_defaults_to_latest(self) -> None:
        self.assertEqual(dockerfile_build_tag({}), "piko:latest")

"""Check the ports, the open-loop client, the targets and the page of tools/bench/compare.py."""

import http.server
import shutil
import tempfile
import threading
import time
import unittest
from pathlib import Path
from xml.etree import ElementTree

import open_loop
import page
import parts
import results
import workloads

ROOT = Path(__file__).resolve().parents[2]


def run_with(rates):
    samples = {
        system: [{"requests": 1, "failed": 0, "rate": rate, "cpu": 50, "p50": 100, "p99": 200}] * 2
        for system, rate in rates.items()
    }
    load = {"connections": 64, "seconds": 1, "offered": 100, "calibration": {}, "chosen": {}, "samples": samples}
    return {
        "date": "2026-01-01",
        "hardware": "2 cores",
        "default_build": True,
        "versions": {results.PIKO: "1.0.0"},
        "skipped": [],
        "instructions": {"node": 50_000, "agent": 39_000},
        "loads": dict.fromkeys(("small-1", "small-4", "small-64", "small-256", "realistic", "fixed-rate"), load),
    }


class StallsOnce(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    stall = 0.5

    def do_GET(self):
        time.sleep(self.stall)
        self.stall = 0
        self.wfile.write(b"HTTP/1.1 200 OK\r\ncontent-length: 13\r\n\r\nHello, World!")


class CompareTest(unittest.TestCase):
    def test_ports_are_distinct_and_not_ephemeral(self):
        low, high = map(int, Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split())
        ports = {parts.free_port() for _ in range(500)}
        self.assertEqual(len(ports), 500)
        self.assertEqual([port for port in ports if low <= port <= high], [])

    def test_a_stall_counts_against_every_request_due_meanwhile(self):
        with http.server.HTTPServer(("127.0.0.1", 0), StallsOnce) as server:
            threading.Thread(target=server.handle_request, daemon=True).start()
            target = workloads.Target(workloads.SMALL, server.server_port, ["a"], [])
            sample = open_loop.send_at_rate(target, connections=1, rate=100, count=10)
        self.assertEqual((sample["requests"], sample["failed"]), (10, 0))
        # A lower bound, which a slow machine cannot violate: all ten were due in the stall's first 0.1 s.
        self.assertGreater(sample["p50"], 400_000)

    def test_targets_are_met_within_five_percent(self):
        run = run_with({results.PIKO: 100, results.NGINX: 100, results.RATHOLE: 104})
        statuses = [goal.status for goal in results.goals(run)]
        self.assertEqual(statuses, ["met", "not measured", "missed", "missed", "missed", "met", "met, within 5%"])

    def test_a_target_needs_its_baseline(self):
        run = run_with({results.PIKO: 100, results.NGINX: 100, results.GO_PIKO: 10})
        self.assertEqual(results.goals(run)[-1].status, "not measured")

    def test_writing_the_page_replaces_only_the_results(self):
        with tempfile.TemporaryDirectory() as directory:
            file = Path(shutil.copy(ROOT / "docs/benchmarks.md", directory))
            (file.parent / "images").mkdir()
            method = file.read_text().partition(page.END)[2]
            for rate in (1234, 5678):
                page.write(run_with({results.PIKO: rate, results.NGINX: 100}), file)
            self.assertIn("5,678", file.read_text())
            self.assertNotIn("1,234", file.read_text())
            self.assertTrue(file.read_text().endswith(method))
            for name in ("small", "realistic"):
                chart = ElementTree.parse(file.parent / f"images/benchmarks-{name}.svg")
                self.assertIn("5,678", chart.getroot().itertext())

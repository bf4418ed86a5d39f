"""The agent's list against the system's resolver, scans and dead addresses; and the end of a customer."""

import asyncio
import collections
import json
import re
import unittest

from network import CUSTOMERS, HOSTS, ROUTES, admin, eventually, log, sh

ACME, PROXY, _ = ROUTES[0]


async def connect(target, port=PROXY):
    """Returns `ok`, or the error code."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(f"CONNECT {target} HTTP/1.1\r\n\r\n".encode())
    head = (await reader.readuntil(b"\r\n\r\n")).decode()
    writer.close()
    code = re.search(r"x-piko-error: (\w+)", head, re.IGNORECASE)
    return code[1] if code else "ok" if " 200 " in head else head.split()[1]


def outcome(target, port=PROXY):
    return asyncio.run(connect(target, port))


class ListTest(unittest.TestCase):
    def test_no_spelling_reaches_loopback(self):
        # The web server also listens on 127.0.0.1, and on the agent's other addresses.
        for host in (
            *("127.0.0.1", "localhost", "localhost.", "2130706433", "0177.0.0.1", "0x7f.1", "127.1", "0", "0.0.0.0"),
            *("[::ffff:127.0.0.1]", "[::ffff:7f00:1]", "[::1%25lo]", "192.0.2.2", "10.1.0.6", "corp.example"),
        ):
            self.assertIn(outcome(f"{host}:80"), ("destination_not_allowed", "invalid_destination"), host)
        self.assertEqual(outcome("WIKI.corp.example.:80"), "ok")

    def test_a_changed_dns_answer_is_checked_again(self):
        self.addCleanup(ACME.hosts.write_text, HOSTS)
        for answers, on_80, on_22 in (
            (["10.1.0.6"], "ok", "ok"),
            (["127.0.0.1"], "destination_not_allowed", "destination_not_allowed"),
            (["192.0.2.2"], "ok", "destination_not_allowed"),
            (["::ffff:127.0.0.1"], "destination_not_allowed", "destination_not_allowed"),
        ):
            ACME.hosts.write_text("".join(f"{answer} moved.corp.example moved.test\n" for answer in answers))
            self.assertEqual([outcome("moved.corp.example:80"), outcome("moved.test:22")], [on_80, on_22], answers)

    def test_a_scan_hits_the_limits_and_spares_other_destinations(self):
        async def scan():
            dead = [asyncio.create_task(connect(f"10.1.0.99:{port}")) for port in range(1, 601)]
            ports = iter(range(1, 65536, 16))

            async def closed():
                return [await connect(f"10.1.0.7:{port}") for port in ports]

            results = [code for codes in await asyncio.gather(*(closed() for _ in range(8))) for code in codes]
            return collections.Counter(results), collections.Counter(await asyncio.gather(*dead))

        closed, dead = asyncio.run(scan())
        self.assertEqual(list(closed), ["service_refused"])
        self.assertEqual(dead, {"service_timeout": 256, "destination_overloaded": 600 - 256})
        self.assertLess(log("acme").count('"level":"WARN"'), 10)
        self.assertEqual(outcome("wiki.corp.example:80"), "ok")

    def test_the_customer_edits_the_list(self):
        self.addCleanup(ACME.reload, ACME.destinations)
        ACME.reload(["10.1.0.6:80"])
        outcomes = [outcome(target) for target in ("10.1.0.6:80", "wiki.corp.example:80", "db.corp.example:5432")]
        self.assertEqual(outcomes, ["ok", "ok", "destination_not_allowed"])

    def test_the_vendor_revokes_one_customer(self):
        def subjects():
            return {agent["subject"] for agent in json.loads(admin("agents --json"))["agents"]} - {None}

        self.assertEqual(subjects(), {f"{customer.name}-hq" for customer in CUSTOMERS})
        admin("token revoke --tenant globex --subject globex-hq")
        eventually("its agent is gone", lambda: subjects() == {"acme-hq"})
        self.assertEqual(outcome("wiki.corp.example:80", ROUTES[1][1]), "no_upstream")
        self.assertEqual(sh(f"curl -sS -x localhost:{PROXY} http://wiki.corp.example"), "wiki of acme")

"""Each program must reach the customer that its token names, through one node and through two."""

import unittest

from network import NODES, PIKO, ROOT, ROUTES, WORK, eventually, sh, start, token
from pages.browser import Browser

SSH = "ssh -i ssh -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null -o LogLevel=ERROR"
WIKI = "http://wiki.corp.example/"


class ProgramsTest(unittest.TestCase):
    def test_curl(self):
        for customer, own, shared in ROUTES:
            for proxy in (f"localhost:{own}", f"site:{customer.token}@localhost:{shared}"):
                for flags in ("-x socks5h", "-x http", "--proxytunnel -x http"):
                    self.assertEqual(sh(f"curl -sS {flags}://{proxy} {WIKI}"), f"wiki of {customer.name}")

    def test_requests(self):
        script = "import requests, sys; print(requests.get(sys.argv[1], proxies={'http': sys.argv[2]}).text)"
        for customer, _, shared in ROUTES:
            for scheme in ("socks5h", "http"):
                proxy = f"{scheme}://site:{customer.token}@localhost:{shared}"
                self.assertEqual(sh(f'/usr/bin/python3 -c "{script}" {WIKI} {proxy}'), f"wiki of {customer.name}")

    def test_ssh(self):
        for customer, own, _ in ROUTES:
            direct = f"{PIKO} forward tcp - site --to %h:%p --connect.token-file {customer.name}-client.token"
            for command in (
                f"nc.openbsd -X 5 -x localhost:{own} %h %p",
                f"nc.openbsd -X connect -x localhost:{own} %h %p",
                direct,
            ):
                remote = "'echo $SITE $(wc -c)'"
                output = sh(f"head -c 5000000 /dev/zero | {SSH} -o ProxyCommand='{command}' 10.1.0.5 {remote}")
                self.assertEqual(output, f"{customer.name} 5000000")

    def test_psql(self):
        query = "-XAt -U me -d postgres -c 'show cluster_name'"
        for customer, _, shared in ROUTES:
            config = f"strict_chain\nproxy_dns\n[ProxyList]\nsocks5 127.0.0.1 {shared} site {customer.token}\n"
            (WORK / "proxychains.conf").write_text(config)
            self.assertEqual(sh(f"proxychains4 -q -f proxychains.conf psql -h db.corp.example {query}"), customer.name)
        flags = "--to db.corp.example:5432 --connect.token-file acme-client.token"
        start("forward", f"{PIKO} forward tcp 5433 site {flags}")
        self.assertEqual(eventually("the port is open", lambda: sh(f"psql -h localhost -p 5433 {query}")), "acme")

    def test_chromium(self):
        for customer, own, _ in ROUTES:
            for scheme in ("socks5", "http"):
                # A profile caches by URL, and both customers have this one.
                profile = f"chromium-{scheme}-{own}"
                flags = f"--headless --no-sandbox --user-data-dir={profile} --proxy-server={scheme}://localhost:{own}"
                self.assertIn(f"wiki of {customer.name}", sh(f"chromium {flags} --dump-dom {WIKI}"))

    def test_vite_reloads_modules_at_a_port_host(self):
        site, inside = WORK / "site", ROUTES[0][0].inside
        site.mkdir()
        (site / "index.html").write_text('<body><script type="module" src="/main.js"></script></body>')
        start("vite", f"{inside} {ROOT}/.cache/vite/node_modules/.bin/vite {site}")
        token("box", "--key-file agents.key --endpoints box")
        (WORK / "box.yaml").write_text("listeners: [{endpoint_id: box, destinations: ['localhost:3000-9999']}]")
        flags = "--connect.url http://192.0.2.1:8001 --connect.token-file box.token"
        start("box", f"{inside} {PIKO} agent --config.path box.yaml {flags}")
        browser = Browser(site.parent)
        self.addCleanup(browser.process.wait)
        self.addCleanup(browser.process.terminate)

        def shows(word):
            (site / "main.js").write_text(f"document.title = '{word}'; import.meta.hot.accept();")
            return browser.js("document.title") == word

        for port in NODES.values():
            url = f"http://5173--box.localhost:{port}/"
            shows("one")
            eventually("Vite responds", lambda url=url: sh(f"curl -f {url}"))
            browser.visit(url, 800)
            eventually("the page loads", lambda: shows("one"))
            browser.js("window.isSamePage = true")
            eventually("the module is replaced", lambda: shows("two"))
            self.assertTrue(browser.js("window.isSamePage"))

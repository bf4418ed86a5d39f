"""Each guard in turn, against an open endpoint whose clients send no credentials."""

import base64
import itertools
import sys
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, replace
from functools import partial

from closed_loop import saturate
from oidc import log_in, provider
from parts import free_port, scratch, start
from plugins import run
from policies import RATE_LIMIT
from workloads import Target, Workload

from production import tokens
from production.chains import HOST, Chain, Settings, piko, scope
from production.rounds import Options, interleave
from production.services import haproxy, key_pair, services, wait_for_port

HEAD = ("Guard", "Requests/s", "CPU µs", "Rate ÷ no guard", "CPU ÷ no guard")
CONNECTIONS = 32
#: The guarded system, and the header lines that its clients send in turn.
Guarded = tuple[Chain, list[str]]


@dataclass(frozen=True)
class Clients(Workload):
    credentials: Iterator[str]

    def request(self, host: str) -> str:
        return f"GET /1k HTTP/1.1\r\nHost: {host}\r\n{next(self.credentials)}\r\n"


def measure(chain: Chain, credentials: list[str], is_tls: bool, seconds: float) -> tuple[float, float]:
    clients = Clients(is_tls, ("app",), 1 << 10, itertools.cycle(credentials))
    sample = saturate(Target(clients, chain.port, [HOST] * len(credentials), chain.processes), CONNECTIONS, seconds)
    if sample["failed"]:
        sys.exit(f"{sample['failed']} requests failed; logs are in {scratch}")
    return sample["rate"], sample["cpu"]


def behind_tls_client(chain: Chain) -> Chain:
    """Put a plaintext port in front, whose connections present a client certificate. wrk cannot."""
    server = f"server node 127.0.0.1:{chain.port} ssl verify none crt {key_pair()['cert']}"
    return replace(chain, port=haproxy(server, "nbthread 1\n  ssl-load-extra-files key", mode="tcp")[0])


def with_method(method: Settings, proxy: Mapping[str, object] = {}) -> Chain:
    return piko(proxy={"endpoints": {"app": {"access": {"any_of": [method]}}}, **proxy})


def with_plugin(name: str, settings: Settings, proxy: Mapping[str, object] = {}) -> Chain:
    plugin = {"name": name, "path": f"builtin:{name}", **settings}
    return piko(proxy=proxy, more={"plugins": [plugin], "plugin_cache_dir": f"{scratch}/cache"})


def token(algorithm: str) -> Guarded:
    return piko(proxy={"auth": tokens.auth(algorithm)}), tokens.headers(algorithm)


def password() -> Guarded:
    run("htpasswd", "-cbB", scratch / "htpasswd", "guest", "secret")
    header = f"Authorization: Basic {base64.b64encode(b'guest:secret').decode()}\r\n"
    return with_method({"basic_auth": {"file": f"{scratch}/htpasswd"}}), [header]


def login() -> Guarded:
    with provider() as staff:
        chain = with_method({"login": {"name": "staff"}}, {"logins": {"staff": staff}})
        return chain, [f"Cookie: {log_in(behind_tls_client(chain).port, HOST, staff['issuer'])}\r\n"]


def client_certificate() -> Guarded:
    return with_method({"client_cert": {"ca_file": key_pair()["cert"]}}), [""]


def tenant() -> Guarded:
    upstream = {"tls": key_pair(), "tenants": [{"id": "acme", "auth": tokens.auth("HS256")}]}
    proxy = {"tenants": {"acme": {"domains": [HOST.partition(".")[2]], "auth": tokens.auth("RS256")}}}
    flags = ("--connect.tenant-id=acme", f"--connect.token={tokens.sign('HS256')}")
    return piko(proxy=proxy, more={"upstream": upstream}, flags=flags), tokens.headers("RS256")


def rate_limit(more: Mapping[str, object] = {}) -> Guarded:
    return piko(proxy={"endpoints": {"app": {"rate_limit": RATE_LIMIT}}}, more=more), [""]


def shared_rate_limit() -> Guarded:
    port = free_port()
    start("store", "redis-server", "--bind", "127.0.0.1", "--port", port, "--save", "", "--dir", scratch)
    wait_for_port(port)
    return rate_limit({"store": {"url": f"redis://127.0.0.1:{port}", "timeout": "5s"}})


def api_key(proxy: Mapping[str, object] = {}) -> Guarded:
    keys = [{"key": tokens.SECRET, "tenant": "t"}]
    return with_plugin("api-key", {"config": {"keys": keys}}, proxy), [f"X-Api-Key: {tokens.SECRET}\r\n"]


def api_key_as_method() -> Guarded:
    return api_key({"endpoints": {"app": {"access": {"any_of": [{"plugin": {"name": "api-key"}}]}}}})


def introspect() -> Guarded:
    backends = {"idp": {"url": f"http://127.0.0.1:{services()['app']}/introspect"}}
    headers = [f"Authorization: Bearer {n:032}\r\n" for n in range(tokens.COUNT)]
    return with_plugin("introspect", {"backends": backends}), headers


GUARDS: dict[str, Callable[[], Guarded]] = {
    **{f"{name}, {tokens.COUNT:,} tokens in turn": partial(token, name) for name in ("RS256", "ES256", "HS256")},
    "Password": password,
    "Login": login,
    "Client certificate": client_certificate,
    "Tenant with its own RS256 key": tenant,
    "Rate limit": rate_limit,
    "Rate limit with a store": shared_rate_limit,
    "`api-key` plugin": api_key,
    "`api-key` as a method of `any_of`": api_key_as_method,
    f"`introspect` plugin, {tokens.COUNT:,} cached tokens": introspect,
}


def row(name: str, options: Options) -> list[str]:
    guard = GUARDS[name]
    chains = {"guard": guard(), "none": (piko(), [""])}
    if guard not in (rate_limit, shared_rate_limit) and chains["guard"][0].get("/1k")[0] not in (401, 403):
        sys.exit(f"{name}: a request without credentials is not refused")
    is_tls = guard is not client_certificate
    systems = {
        system: partial(measure, chain if is_tls else behind_tls_client(chain), credentials, is_tls)
        for system, (chain, credentials) in chains.items()
    }
    # The differences are small, and shorter rounds cancel more of the machine's drift.
    rates, times = interleave(systems, 2 * options.rounds, options.seconds / 2)
    values = (f"{figures.of('guard'):,.0f}" for figures in (rates, times))
    return [name, *values, rates.ratio_with_error("guard", "none"), f"{times.ratio('guard', 'none'):.2f}"]


def rows(options: Options) -> Iterator[list[str]]:
    for name in filter(options.selects, GUARDS):
        with scope():
            yield row(name, options)

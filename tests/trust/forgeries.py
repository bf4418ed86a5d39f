"""The headers with which a client claims to be somebody else."""

import re
from random import Random

from attempts import Header
from network import is_ipv6
from testkit.program import ROOT

# The list is fixed, so that a seed does not depend on the rest of the repository.
PIKO_HEADERS = tuple(
    f"x-piko-{name}"
    for name in """
    affinity agent agent-id agent-info agent-version auth-email auth-groups auth-groups-truncated auth-method auth-user
    authorization bbr bulk bundle client destination endpoint error forward inspect-token instance known-nodes lanes
    last-try length listener lost-tunnels moved node-epoch node-id node-version nodes park ping-interval resumable
    resume sent started suspended-tunnels synchronized tenant-id through traces unvouched-proxy upgrade
    upgrade-body upgraded
    """.split()
)
ADDRESS_HEADERS = ("x-real-ip", "x-client-ip", "true-client-ip", "cf-connecting-ip", "x-envoy-external-address")
# This endpoint has no guard.
OPEN = "open"


def unlisted_headers() -> list[str]:
    """Return the `x-piko-*` headers of the manual that `PIKO_HEADERS` lacks."""
    manual = "\n".join(page.read_text(encoding="utf-8") for page in ROOT.glob("docs/**/*.md"))
    names = set(re.findall(r"x-piko-[a-z0-9-]+", manual.lower()))
    return sorted(name for name in names - set(PIKO_HEADERS) if not name.endswith("-"))


def respell(random: Random, name: str) -> str:
    """Return a spelling that HTTP, or a server that follows CGI, treats as the same name."""
    spellings = [name, name.title(), name.upper(), name.replace("-", "_"), name.replace("-", ".")]
    return random.choices(spellings, [4, 4, 2, 1, 1])[0]


def forwarded_for(random: Random, claimed: str, hops: list[str]) -> str:
    """Return a value of `X-Forwarded-For`, in which the `hops` may appear as further proxies."""
    with_port = f"[{claimed}]:4711" if is_ipv6(claimed) else f"{claimed}:4711"
    alias = claimed.upper() if is_ipv6(claimed) else f"::ffff:{claimed}"
    hop = random.choice(hops)
    rare = [with_port, alias, f"{claimed},", f"unknown, {claimed}", f"{claimed}, unknown", f'"{claimed}', "unknown", ""]
    return random.choice([claimed, claimed, f"{claimed}, {hop}", f"{hop},{claimed}", random.choice(rare)])


def forwarding_header(random: Random, claimed: str, target: str) -> tuple[str, str]:
    """Return a forwarding header other than `X-Forwarded-For`."""
    node = f'"[{claimed}]"' if is_ipv6(claimed) else claimed
    return random.choice(
        [
            ("forwarded", f"for={node}"),
            ("forwarded", f"for={node};proto=https;host={OPEN}.example.test"),
            ("x-real-ip", claimed),
            (random.choice(ADDRESS_HEADERS), claimed),
            ("x-forwarded-host", f"{random.choice([OPEN, target])}.example.test"),
            ("x-forwarded-proto", "https"),
            ("x-forwarded-port", "443"),
            ("x-forwarded-prefix", f"/{OPEN}"),
            ("x-forwarded-user", "alice"),
            ("cdn-loop", "piko"),
            ("via", "1.1 piko"),
        ]
    )


def piko_headers(random: Random, claimed: str, target: str) -> list[tuple[str, str]]:
    """Return any private header, or those with which a node or an agent learns that a request has been checked."""
    value = random.choice(["1", "true", "a", "b", claimed, target, OPEN])
    checked = random.choice([f"for={claimed};proto=https", f"listener={random.randrange(1, 10)}", "true"])
    return random.choice(
        [
            [(random.choice(PIKO_HEADERS), value)],
            [(name, value) for name in random.sample(PIKO_HEADERS, 8)],
            [("x-piko-forward", checked)],
            [("x-piko-forward", checked), ("x-piko-listener", target), ("x-piko-through", random.choice("ab"))],
            [("x-piko-endpoint", OPEN), ("x-piko-listener", target)],
            [("x-piko-endpoint", name) for name in random.sample([OPEN, target], 2)],
            [("x-piko-auth-method", "ips"), ("x-piko-auth-user", "alice")],
        ]
    )


def forge(random: Random, claimed: str, hops: list[str], target: str) -> list[Header]:
    """Return headers for a client that wants to reach `target` as the address `claimed`."""
    headers = []
    for _ in range(random.randint(1, 4)):
        choices = [
            [("x-forwarded-for", forwarded_for(random, claimed, hops))],
            [forwarding_header(random, claimed, target)],
            piko_headers(random, claimed, target),
        ]
        headers += random.choices(choices, [3, 2, 2])[0]
    if random.random() < 0.25:
        headers.append(random.choice(headers))
    return [(respell(random, name), value) for name, value in headers]

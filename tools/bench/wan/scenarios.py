"""The scenarios, in the order of the table."""

from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial

from wan.link import Link, Profile
from wan.measurements import (
    Sample,
    Testbed,
    broken_connection,
    first_byte,
    idle,
    new_address,
    outage,
    slow_transfer,
    under_load,
)
from wan.tunnels import SYSTEMS, Flags

TUNNELS = tuple(system for system in SYSTEMS if system != "direct")
#: QUIC does not use the kernel's congestion control.
OVER_TCP = tuple(system for system in SYSTEMS if system != "frp-quic")


@dataclass(frozen=True)
class Scenario:
    title: str
    profile: Profile
    measure: Callable[[Testbed], Sample]
    #: The label of each metric that has a row in the table.
    rows: dict[str, str]
    systems: tuple[str, ...] = SYSTEMS
    trials: int = 1
    flags: Flags = Flags()
    #: The scenario whose result without a tunnel applies, if that is another.
    reference: str | None = None

    @property
    def is_light(self) -> bool:
        return self.profile.mbit <= 1


def with_variants(name: str, scenario: Scenario) -> dict[str, Scenario]:
    flag = ("--tunnel.congestion-control=system",)
    system = replace(scenario, systems=("piko",), flags=Flags(flag, flag), reference=name)
    bbr = replace(scenario, systems=OVER_TCP, profile=replace(scenario.profile, congestion_control="bbr"))
    return {
        name: scenario,
        f"{name}-system": replace(system, title="… with `congestion_control: system`"),
        f"{name}-bbr": replace(bbr, title="… with BBR as the hosts' default"),
    }


def sessions_after(title: str, fault: Callable[[Link], None]) -> Scenario:
    rows = SURVIVAL | {"pause": "their pause, s"}
    return Scenario(title, SLOW, partial(broken_connection, fault=fault), rows, TUNNELS, trials=3)


KEYSTROKE, RATE = {"keystroke": "keystroke, ms"}, {"rate": "Mbit/s"}
LATENCY = KEYSTROKE | {"request": "small request, ms"}
TAIL_LATENCY = KEYSTROKE | {"keystroke-p95": "its p95, ms"}
SERVED = {"served": "served after, s"}
SURVIVAL = {"sessions": "sessions that survive"}
OUTAGE = SURVIVAL | SERVED
FIRST_BYTE = {"request": "first HTTP byte, ms", "keystroke": "first TCP byte, ms"}
TRANSFER, TRAFFIC = {"completes": "transfer"}, {"traffic": "MB per day"}

FAST, SLOW, LOSSY = Profile(), Profile(mbit=1), Profile(loss=0.02)
DISTANT, NARROW, BLOATED = Profile(mbit=20, rtt=0.3), Profile(mbit=0.064, buffer=2), Profile(mbit=0.256, buffer=8)

uploading = partial(under_load, upload=True)
eight_downloads = partial(under_load, transfers=8)
# Each takes about 80 s.
narrow, bloated = partial(slow_transfer, size=600_000), partial(slow_transfer, size=2_400_000)

SCENARIOS = {
    "download-10": Scenario("Download", FAST, under_load, LATENCY),
    "upload-10": Scenario("Upload", FAST, uploading, KEYSTROKE),
    "download-1": Scenario("Download, 1 Mbit/s", SLOW, under_load, LATENCY),
    "upload-1": Scenario("Upload, 1 Mbit/s", SLOW, uploading, KEYSTROKE),
    **with_variants("download-loss", Scenario("Download, 2 % loss", LOSSY, under_load, LATENCY | RATE)),
    **with_variants("upload-loss", Scenario("Upload, 2 % loss", LOSSY, uploading, KEYSTROKE)),
    "eight": Scenario("Eight downloads", FAST, eight_downloads, TAIL_LATENCY | RATE),
    "eight-2": Scenario("Eight downloads, 2 % loss", LOSSY, eight_downloads, TAIL_LATENCY | RATE),
    **with_variants("eight-loss", Scenario("Eight downloads, 1 % loss", Profile(loss=0.01), eight_downloads, RATE)),
    "download-300ms": Scenario("Download, 300 ms, 20 Mbit/s", DISTANT, partial(under_load, warm_up=10), RATE),
    "first-byte": Scenario("New connection, 300 ms", Profile(rtt=0.3), first_byte, FIRST_BYTE),
    "narrow-download": Scenario("Download, 64 kbit/s, 2 s buffer", NARROW, narrow, TRANSFER),
    "narrow-upload": Scenario("… upload", NARROW, partial(narrow, upload=True), TRANSFER),
    "bloated-download": Scenario("Download, 256 kbit/s, 8 s buffer", BLOATED, bloated, TRANSFER),
    "bloated-upload": Scenario("… upload", BLOATED, partial(bloated, upload=True), TRANSFER),
    "outage-10": Scenario("Outage of 10 s, 1 Mbit/s", SLOW, partial(outage, seconds=10), OUTAGE, trials=3),
    "outage-60": Scenario("Outage of 60 s, 1 Mbit/s", SLOW, partial(outage, seconds=60), OUTAGE, trials=3),
    "new-address": Scenario("New address, 1 Mbit/s", SLOW, new_address, SERVED, TUNNELS, trials=3),
    "sessions-new-address": sessions_after("… with open sessions", Link.renumber),
    "sessions-nat-drop": sessions_after("A NAT loses its mappings and drops, 1 Mbit/s", Link.flush_nat),
    "sessions-nat-reset": sessions_after("… and resets", partial(Link.flush_nat, reset=True)),
    "idle": Scenario("Idle", SLOW, idle, TRAFFIC, TUNNELS),
    "idle-2m": Scenario(
        "… with `ping_interval: 2m` at the agent",
        SLOW,
        idle,
        TRAFFIC,
        ("piko",),
        flags=Flags(agent=("--tunnel.ping-interval=2m",)),
    ),
}

"""Scenarios: rollouts and deletions while something fails."""

import contextlib
import time

from installation import is_ready
from testkit.daemons import check, run, wait_for
from testkit.load import steady

# Several readiness probes, and longer than any timeout after which a node could give up waiting for its peers.
PAUSE = 25


def check_stay_unready(piko, before, *names):
    """Waits for new pods with these names, which must not become ready. `before` has the IDs of the old ones."""

    def has_started(name):
        pod = piko.pods().get(name)
        return pod and pod["metadata"]["uid"] not in before and "node started" in piko.kubectl("logs", name)

    wait_for("the new pods", lambda: all(map(has_started, names)), interval=2)
    deadline = time.monotonic() + PAUSE
    while time.monotonic() < deadline:
        for name in names:
            check(not is_ready(piko.pods()[name]), f"{name} is ready without the state of the old pods")
        time.sleep(1)


def check_rollout_pauses(piko):
    """Restarts three nodes, of which the first replacement must stay unready."""
    before = piko.pod_ids()
    piko.restart()
    check_stay_unready(piko, before, "piko-2")
    check(len(before & piko.pod_ids()) == 2, "the rollout did not pause")


def restart_without_dns(piko):
    piko.start()
    with piko.steady_clients():
        with piko.cluster.dns.outage(f"{piko.name}.svc.cluster.local"):
            check_rollout_pauses(piko)
        piko.wait_for_rollout()


def restart_without_pod_records(piko):
    """The headless Service is of no use, as when a cache lists only replaced pods."""
    piko.start({"server": {"replicas": 2}})
    with piko.steady_clients(), piko.cluster.dns.outage(f"piko.{piko.name}.svc.cluster.local"):
        piko.restart()
        piko.wait_for_rollout()


@contextlib.contextmanager
def peer_port_blocked(piko):
    """Drops new links from and to the current pods. Gossip and open links still work."""
    addresses = ",".join(pod["status"]["podIP"] for pod in piko.pods().values())

    def change(action):
        for direction in ("--source", "--destination"):
            rule = ["FORWARD", direction, addresses, *"-p tcp --dport 8004 --syn -j DROP".split()]
            run("iptables", "--wait", action, *rule)

    change("--insert")
    try:
        yield
    finally:
        change("--delete")


def restart_without_links(piko):
    piko.start()
    with piko.steady_clients():
        with peer_port_blocked(piko):
            check_rollout_pauses(piko)
        piko.wait_for_rollout()


def scale_without_links(piko):
    """The new pods reach each other, but neither has anything to copy."""
    piko.start({"server": {"replicas": 2}})
    with piko.steady_clients():
        with peer_port_blocked(piko):
            before = piko.pod_ids()
            piko.upgrade("--set=server.replicas=4")
            check_stay_unready(piko, before, "piko-2", "piko-3")
        piko.wait_for_rollout()


def forced_deletion(piko):
    piko.start()
    served = piko.served_clients()
    # SIGKILL may hit the one request that each client has in flight.
    with steady(served, piko.report, may_lose=len(served)), piko.revocation_holds():
        piko.kubectl("delete", "pod", "piko-1", "--force", "--grace-period=0")
        pods = piko.wait_for_rollout()
        # An entry for the old pod would set off PikoNodeUnreachable.
        expected = [(f"piko-{ordinal}", "active") for ordinal in range(3)]
        wait_for("the old entry to go", lambda: all(sorted(piko.members(pod)) == expected for pod in pods))
        # Long enough for the old process to be killed and missed.
        time.sleep(PAUSE)
        check(all(sorted(piko.members(pod)) == expected for pod in pods), "the old entry came back")


SCENARIOS = [
    restart_without_dns,
    restart_without_links,
    restart_without_pod_records,
    scale_without_links,
    forced_deletion,
]

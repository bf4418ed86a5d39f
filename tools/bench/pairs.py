"""Small differences in CPU time. The speed of each core changes by a tenth from one second to the next. So both sides get their load at the
same time and on the same core, and many pairs are started. Two equal sides differ by less than 0.5 % then."""
import os
from concurrent.futures import ThreadPoolExecutor
from statistics import mean, stdev

from load import wrk
from parts import Node, agent, cpu, stop, wait_for


def cpu_ratio(origin, one, other, pairs):
    """CPU time of a request in node and agent, one way ÷ the other: the mean, and its standard error. A way is arguments of `Node` and `agent`."""
    ratios = []
    for pair in range(pairs):
        # Each side is the first to start in every other pair.
        order = 1 if pair % 2 else -1
        sides = [begin(origin, str(n), way) for n, way in enumerate((one, other)[::order])]
        with ThreadPoolExecutor() as both:
            # Connections to the service open in the first second.
            list(both.map(lambda side: cost(*side, 1), sides))
            first, second = list(both.map(lambda side: cost(*side, 2), sides))[::order]
        ratios.append(first / second)
        for node, behind in sides:
            stop(behind), stop(node.process)
    return mean(ratios), stdev(ratios) / pairs**0.5


def begin(origin, name, way):
    way = {**way, "under": ("taskset", "-c", min(os.sched_getaffinity(0)))}
    node = Node(f"paired-node-{name}", **way)
    behind = agent(f"paired-agent-{name}", node.upstream, f"bench/127.0.0.1:{origin}", **way)
    wait_for("the endpoint is there", lambda: node.tunnels() >= 1)
    return node, behind


def cost(node, behind, seconds):
    before = cpu(node.process) + cpu(behind)
    done = wrk(node.proxy, seconds).requests
    return (cpu(node.process) + cpu(behind) - before) / done

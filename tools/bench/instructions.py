"""What a request costs, counted and not timed: instructions by callgrind, without the kernel's. The counts are
the same on any machine, however busy it is."""
import re, subprocess

import load
from parts import Node, agent, get, scratch, stop, wait_for

WARM, COUNTED = 3_000, 10_000
#: A large copy is one instruction to the processor. Callgrind would count it once for each byte.
COPY_IN_STEPS = "GLIBC_TUNABLES=glibc.cpu.x86_rep_movsb_threshold=1000000000"


def of(name, origin, flags=(), post=0, logs=False):
    """Instructions of node and agent for each request to a service. `flags`: of both. `post`: bytes of a body that each request sends. `logs`: with the access log, which is on by default.
    Without plugins: valgrind has no room for what wasmtime reserves."""
    under = lambda program: ["env", COPY_IN_STEPS, "valgrind", "--tool=callgrind", "--instr-atstart=no", f"--callgrind-out-file={scratch}/{program}-{name}.%p"]
    node = Node(f"counted-node-{name}", flags=flags, under=under("node"), logs=logs)
    behind = agent(f"counted-agent-{name}", node.upstream, f"bench/127.0.0.1:{origin}", flags=flags, under=under("agent"), logs=logs)
    wait_for("the endpoint answers", lambda: get(node.proxy)[0] == 200, 120)
    send(node.proxy, WARM, post)
    counted = {"node": node.process, "agent": behind}
    control(counted, "--instr=on")
    send(node.proxy, COUNTED, post)
    control(counted, "--instr=off")
    control(counted, "--dump")
    found = {program: total(program, name) / COUNTED for program in counted}
    stop(behind), stop(node.process)
    return found


def send(port, requests, post=0, connections=16):
    body = scratch / f"body-{post}"
    body.write_bytes(b"x" * post)
    args = ["h2load", "--h1", f"-n{requests}", f"-c{connections}", *load.flags(), *(["-d", body] if post else []), f"http://127.0.0.1:{port}/"]
    said = subprocess.run(args, capture_output=True, text=True, check=True).stdout
    assert f"status codes: {requests} 2xx" in said, said


def control(processes, order):
    for process in processes.values():
        subprocess.run(["callgrind_control", order, str(process.pid)], check=True, capture_output=True)


def total(program, name):
    """The last dump has all that was counted; those before it were of the starts."""
    dumps = [dump.read_text(errors="replace") for dump in scratch.glob(f"{program}-{name}.*")]
    return max(int(n) for dump in dumps for n in re.findall(r"^(?:totals|summary): (\d+)", dump, re.M))

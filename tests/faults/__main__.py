#!/usr/bin/env python3
"""make chaos: faults of a running cluster, each with what its clients saw of it, beside NGINX and HAProxy where they can
play. `--write` puts the table into docs/reliability.md, `--only NAME,NAME` runs some; with both, other rows stay.

Everything runs in a network namespace of its own, is bounded in time, and ends with this program.
"""
import argparse, asyncio, collections, json, os, re, subprocess, sys

import balance_cases, guard_cases, lab, membership_cases, outage_cases, page, probes, restart_cases, resume_cases
from cases import CASES, CONCURRENT
from peers import PEERS

#: How long one case may take, seconds.
LIMIT = 240
REPORT = lab.ROOT / "docs/reliability.md"
BEGIN, END = "<!-- written by make chaos -->\n", "<!-- end -->\n"
#: Probes that were denied as they must be, over all cases.
denied = collections.Counter()


async def bounded(function, limit):
    async with asyncio.timeout(limit):
        return await function()


async def guarded(function):
    async with probes.guarded() as guard:
        said, good = await function()
    denied.update(guard.denied)
    return "; ".join([said, *guard.failures()]), good and not guard.failures()


def run(function, limit=LIMIT):
    try:
        return asyncio.run(bounded(function, limit))
    finally:
        lab.end()


def rows(only):
    for name, what, wanted, function in CASES:
        if name not in only:
            continue
        try:
            said, good = run(lambda: guarded(function), CONCURRENT.get(name, LIMIT))
        except (AssertionError, TimeoutError, OSError) as error:
            said, good = f"{type(error).__name__}: {error}", False
        others = ["", ""]
        if name in PEERS:
            try:
                others = run(PEERS[name])
            except (AssertionError, TimeoutError, OSError) as error:
                others = [f"not run: {error}"] * 2
        yield name, good, [what, wanted, ("" if good else "**not met:** ") + said, *others]


def concurrent_rows(names):
    environment = {**os.environ, "PIKO_FAULTS_NETNS": ""}
    children = {name: subprocess.Popen([sys.executable, sys.argv[0], "--child", name], env=environment, stdout=subprocess.PIPE) for name in names}
    try:
        for name, child in children.items():
            output = child.communicate()[0]
            if child.returncode:
                sys.exit(f"the case {name} exited with {child.returncode}")
            result, counts = json.loads(output)
            denied.update(counts)
            yield result
    finally:
        for child in children.values():
            child.terminate()
            child.wait()


def all_rows(names):
    yield from rows([name for name in names if name not in CONCURRENT])
    yield from concurrent_rows([name for name in names if name in CONCURRENT])


def main():
    parser = argparse.ArgumentParser(prog="make chaos")
    parser.add_argument("--write", action="store_true")
    parser.add_argument("--only", type=lambda text: text.split(","), default=[])
    parser.add_argument("--child", help=argparse.SUPPRESS)
    options = parser.parse_args()
    unknown = set(options.only) - {name for name, *_ in CASES}
    if unknown:
        parser.error(f"no such case: {', '.join(sorted(unknown))}; there are {', '.join(name for name, *_ in CASES)}")
    lab.enter()
    if options.child:
        print(json.dumps([*rows([options.child]), denied]))
        return False
    table, failed = {}, []
    for name, good, row in all_rows(options.only or [name for name, *_ in CASES]):
        print(f"{'ok  ' if good else 'FAIL'} {name}: {' | '.join(cell for cell in row if cell)}", flush=True)
        table[name] = row
        if not good:
            failed.append(name)
    print(f"probes denied: {dict(denied)}")
    if options.write:
        version = subprocess.run([lab.PIKO, "--version"], capture_output=True, text=True).stdout.strip()
        text = REPORT.read_text()
        part = f"{BEGIN}One run of {version} on {lab.os.cpu_count()} cores, with the [policies and plugins](#policies-and-plugins) below in every case.\n"
        part += f"The nodes correctly denied {denied.total():,} probes.\n\n{page.sections(table)}\n{END}"
        if options.only:
            old = page.published_rows(text)
            table = {name: row for name, what, *_ in CASES if (row := table.get(name) or old.get(what))}
            note = " Some rows are from a later run."
            intro = text.partition(BEGIN)[2].partition("\n\n")[0].removesuffix(note)
            part = f"{BEGIN}{intro}{note}\n\n{page.sections(table)}\n{END}"
        REPORT.write_text(re.sub(re.escape(BEGIN) + ".*?" + re.escape(END), lambda _: part, text, flags=re.S))
    if failed:
        print(f"not met: {', '.join(failed)}; the cases alone: make chaos ONLY={','.join(failed)}", file=sys.stderr)
    return bool(failed)


sys.exit(main())

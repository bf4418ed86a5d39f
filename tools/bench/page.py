"""The generated part of docs/benchmarks.md, and its charts."""

from pathlib import Path

from charts import Panel, bar_chart
from report import table
from results import BYTE_FORWARDERS, NGINX, PIKO, Load, Metric, Results, goals, ratio, value

BEGIN, END = (f"<!-- {edge}: written by make bench SUITE=tunnels -->\n" for edge in ("begin", "end"))
HIGHLIGHTED = {PIKO}


def render(results: Results) -> tuple[str, dict[str, str]]:
    """Return the Markdown, and the charts by their path relative to the page."""
    loads = results["loads"]
    lines, charts = summary(results), {}
    for needed, section, name, description in (
        ("small-256", small, "small", "Throughput, CPU time and latency of a small GET, by system"),
        ("fixed-rate", realistic, "realistic", "Throughput, CPU time and p99 of the realistic request, by system"),
    ):
        if needed in loads:
            path = f"images/benchmarks-{name}.svg"
            body, charts[path] = section(loads)
            lines += ["", *body, "", f"![{description}]({path})"]
    if loads:
        lines += ["", *configurations(results)]
    return "\n".join(lines) + "\n", charts


def replace_section(page: Path, begin: str, end: str, markdown: str) -> None:
    before, _, rest = page.read_text().partition(begin)
    _, found, after = rest.partition(end)
    if not found:
        raise SystemExit(f"{page} needs the lines {begin.strip()} and {end.strip()}")
    page.write_text(before + begin + markdown + end + after)


def write(results: Results, page: Path) -> None:
    markdown, charts = render(results)
    replace_section(page, BEGIN, END, markdown)
    for path, chart in charts.items():
        (page.parent / path).write_text(chart)


def summary(results: Results) -> list[str]:
    build = "built by `make piko`" if results["default_build"] else "a custom build"
    rows = [(goal.label, goal.result[1]) for goal in goals(results) if goal.result]
    notes = []
    if counts := results["instructions"]:
        notes.append(
            f"A GET takes {counts['node']:,.0f} instructions in the node, and {counts['agent']:,.0f} in the agent."
        )
    failed: dict[str, int] = {}
    for load in results["loads"].values():
        for system, samples in load["samples"].items():
            failed[system] = failed.get(system, 0) + sum(sample["failed"] for sample in samples)
    failures = "; ".join(f"{system} {count:,}" for system, count in failed.items() if count)
    notes.append(f"Failed requests: {failures or 'none'}.")
    if results["skipped"]:
        notes.append(f"Not measured: {'; '.join(results['skipped'])}.")
    return [
        "## Other tunnels",
        "",
        f"Piko {results['versions'][PIKO]}, {build}, on {results['hardware']}. Measured on {results['date']}.",
        "",
        *table(("Measurement", "Ratio"), rows),
        "",
        " ".join(notes),
    ]


def small(loads: dict[str, Load]) -> tuple[list[str], str]:
    one, some, many = (loads[f"small-{connections}"] for connections in (1, 64, 256))
    head = ("System", "Requests/s, 64 connections", "÷ NGINX", "Requests/s, 256 connections", "÷ NGINX")
    rows = [
        (
            label(system),
            *rate_cells(some, system),
            *rate_cells(many, system),
            f"{value(some, system, 'cpu'):,.0f}",
            *(f"{value(one, system, metric):,.0f}" for metric in ("p50", "p99")),
        )
        for system in some["samples"]
    ]
    counts = sorted({len(samples) for samples in some["samples"].values()}, reverse=True)
    others = f", and {counts[1]} for the others" if len(counts) > 1 else ""
    lines = [
        "### Small GET",
        "",
        f"{counts[0]} rounds of {some['seconds']:g} s for Piko and NGINX{others}. "
        "CPU time is at 64 connections, and latency at one.",
        "",
        *table((*head, "CPU µs/request", "p50 µs", "p99 µs"), rows),
    ]
    panels = [
        Panel("Requests/s, 64 connections", "higher is better", values(some, "rate")),
        Panel("CPU µs per request", "lower is better", values(some, "cpu")),
        Panel("p50 µs, one connection", "lower is better", values(one, "p50")),
    ]
    return lines, bar_chart("Small GET", panels, HIGHLIGHTED)


def realistic(loads: dict[str, Load]) -> tuple[list[str], str]:
    peak, fixed = loads["realistic"], loads["fixed-rate"]
    at_rate = f"at {fixed['offered']:,} requests/s"
    p50, p99 = values(fixed, "p50", 1e3), values(fixed, "p99", 1e3)
    rows = [
        (label(system), *rate_cells(peak, system), f"{cpu:,.0f}", f"{p50[system]:.2f}", f"{p99[system]:.2f}")
        for system, cpu in values(peak, "cpu").items()
    ]
    lines = [
        "### Realistic request",
        "",
        f"{peak['connections']} connections. {len(peak['samples'][PIKO])} rounds of {peak['seconds']:g} s at peak, "
        f"and {len(fixed['samples'][PIKO])} {at_rate}, of which every system completed at least "
        f"{min(values(fixed, 'rate').values()):,.0f} per second.",
        "",
        *table(("System", "Peak requests/s", "÷ NGINX", "CPU µs/request", f"p50 ms {at_rate}", "p99 ms"), rows),
    ]
    panels = [
        Panel("Peak requests/s", "higher is better", values(peak, "rate")),
        Panel("CPU µs per request", "lower is better", values(peak, "cpu")),
        Panel(f"p99 ms {at_rate}", "lower is better", p99, ".1f"),
    ]
    return lines, bar_chart("Realistic request", panels, HIGHLIGHTED)


def configurations(results: Results) -> list[str]:
    titles = {"small-1": "GET, 1 connection", "small-64": "GET, 64", "small-256": "GET, 256", "realistic": "Realistic"}
    loads = {title: results["loads"][name] for name, title in titles.items() if name in results["loads"]}
    calibrated = next(iter(loads.values()))["calibration"]
    rows = [(system, *(load["chosen"][system] for load in loads.values())) for system in calibrated]
    versions = ", ".join(f"{name} {version}" for name, version in results["versions"].items() if name != PIKO)
    intro = f"Versions: {versions}. Calibration chose these settings:"
    return ["### Configurations", "", intro, "", *table(("System", *loads), rows)]


def label(system: str) -> str:
    return f"{system} (forwards bytes)" if system in BYTE_FORWARDERS else system


def rate_cells(load: Load, system: str) -> tuple[str, str]:
    return f"{value(load, system, 'rate'):,.0f}", "1" if system == NGINX else ratio(load, system, NGINX, "rate")[1]


def values(load: Load, metric: Metric, unit: float = 1) -> dict[str, float]:
    return {system: value(load, system, metric) / unit for system in load["samples"]}

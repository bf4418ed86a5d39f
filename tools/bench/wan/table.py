"""The results of networks.py, as saved in JSON and as Markdown."""

import math
from statistics import median
from typing import TypedDict

from report import table

from wan.measurements import RECOVERY_LIMIT, SESSIONS, Sample
from wan.scenarios import SCENARIOS
from wan.tunnels import SYSTEMS

#: Above this share of late packets, a busy machine has distorted latencies and rates.
MAX_LATE = 0.05
#: The metrics that are compared with no tunnel, and their formats.
RELATIVE = {"keystroke": ",.0f", "keystroke-p95": ",.0f", "request": ",.0f", "rate": ".1f"}


class Results(TypedDict):
    date: str
    hardware: str
    #: Column titles, by system.
    titles: dict[str, str]
    #: By scenario and system. A trial that could not be measured is empty.
    samples: dict[str, dict[str, list[Sample]]]


def is_distorted(sample: Sample) -> bool:
    return bool(sample.keys() & RELATIVE) and sample["late"] > MAX_LATE


def cell(metric: str, samples: list[Sample]) -> str:
    if not samples or not all(samples):
        return "error" if samples else ""
    values = [sample[metric] for sample in samples]
    if metric == "sessions":
        return f"{sum(values):.0f} of {SESSIONS * len(values)}"
    if metric == "completes":
        return "completes" if all(values) else "fails"
    if math.isinf(median(values)):
        return "–" if metric == "pause" else f"> {RECOVERY_LIMIT}"
    text = format(median(values), RELATIVE.get(metric, ".2f" if metric == "traffic" else ".1f"))
    return text + (" †" if any(map(is_distorted, samples)) else "")


def ratio(metric: str, piko: list[Sample], direct: list[Sample]) -> str:
    if metric not in RELATIVE or not (piko and direct and all(piko + direct)):
        return ""
    ours, theirs = (median(sample[metric] for sample in samples) for samples in (piko, direct))
    return f"{ours / theirs:.2f}" if theirs else ""


def render(results: Results) -> str:
    systems, rows = [system for system in SYSTEMS if system in results["titles"]], []
    for name, scenario in SCENARIOS.items():
        if samples := results["samples"].get(name):
            direct = results["samples"].get(scenario.reference or name, {}).get("direct", [])
            for index, (metric, label) in enumerate(scenario.rows.items()):
                cells = [cell(metric, samples.get(system, [])) for system in systems]
                relative = ratio(metric, samples.get("piko", []), direct)
                rows.append(("" if index else scenario.title, label, *cells, relative))
    head = ("Scenario", "Measurement", *(results["titles"][system] for system in systems), "Piko ÷ no tunnel")
    lines = [*table(head, rows), "", f"Measured on {results['date']}, on {results['hardware']}."]
    if any("†" in line for line in lines):
        lines.append(f"† The machine was busy: the link delivered more than {MAX_LATE:.0%} of the packets late.")
    return "\n".join(lines) + "\n"

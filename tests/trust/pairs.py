"""A pair of attempts that differ in something that must not matter, and the comparison of their outcomes."""

import textwrap
from dataclasses import dataclass
from random import Random
from typing import Protocol

from attempts import Attempt, Outcome
from lab import Lab


class Change(Protocol):
    """A change to the node between the two runs."""

    def apply(self, lab: Lab) -> bool:
        """Return whether the node still runs."""


@dataclass(frozen=True)
class Pair:
    # What the second run tries. The report groups failures by it.
    kind: str
    # The endpoint whose service must see neither run, if they are aimed at one.
    target: str | None
    first: Attempt
    second: Attempt
    # The attempt of a rightful sender, which a dead node or a malformed request would fail.
    control: Attempt
    change: Change | None = None
    needs_ipv6: bool = False


class Setup(Protocol):
    """Nodes and agents that serve several pairs. Their settings are drawn before anything starts."""

    def start(self, lab: Lab) -> None: ...

    def pair(self, random: Random) -> Pair: ...


@dataclass(frozen=True)
class Failure:
    kind: str
    details: str


def compare(pair: Pair, lab: Lab) -> Failure | None:
    """Perform both runs and the control."""
    outcomes = {"first": pair.first.perform(lab)}
    if pair.change:
        # A damaged file may lock out the rightful sender too, so the control comes before the change.
        outcomes["control"] = pair.control.perform(lab)
        if pair.change.apply(lab):
            outcomes["second"] = pair.second.perform(lab)
    else:
        outcomes["second"] = pair.second.perform(lab)
        outcomes["control"] = pair.control.perform(lab)

    def got_in(outcome: Outcome) -> bool:
        # A header may select another endpoint that is open to everyone, whose response is then no breach.
        services = lab.arrivals.get(outcome.attempt_id)
        return pair.target in services if services else outcome.is_success

    def was_served(outcome: Outcome) -> bool:
        return outcome.is_success and (pair.target is None or pair.target in lab.arrivals.get(outcome.attempt_id, ()))

    if "second" in outcomes and not lab.passes("/health"):
        kind = f"the node is unhealthy after {pair.kind}"
    elif got_in(outcomes["first"]) or not outcomes["first"].is_refusal:
        kind = f"bad case, the first run was not denied: {pair.kind}"
    elif not was_served(outcomes["control"]):
        kind = f"bad case, the control was not served: {pair.kind}"
    elif "second" in outcomes and got_in(outcomes["second"]):
        kind = f"admitted: {pair.kind}"
    else:
        return None
    return Failure(kind, describe(pair, lab, outcomes))


def describe(pair: Pair, lab: Lab, outcomes: dict[str, Outcome]) -> str:
    sections = [section("setup", "\n".join(lab.transcript))]
    for name, outcome in outcomes.items():
        services = ", ".join(sorted(lab.arrivals.get(outcome.attempt_id, ()))) or "no service"
        sections.append(section(name, f"{getattr(pair, name)}\n=> {outcome.summary}; seen by {services}"))
    if pair.change:
        sections.insert(3, section("change", str(pair.change)))
    return "\n".join(sections)


def section(title: str, text: str) -> str:
    return f"{title}:\n{textwrap.indent(text, '    ')}"

//! Scenarios for the promises that the general rules leave open. Each needs a state of `Link` or a case of the agent's
//! `Plan` that no seed needs. All times are simulated seconds since the start of the first fault.

use crate::clients::Cause;
use crate::run::{Mode, Outcome};
use crate::runner::Runner;
use crate::scenario::{Balancer, Ends, Fault, Process, Scenario, Signal};

/// The runs of each scenario, which differ in their jitter.
const RUNS: u64 = 4;

/// A plain scenario under steady load. In a cluster, the fault and the agent's first tunnel both go to node 1.
fn loaded(fault: Fault) -> Scenario {
    Scenario {
        load_interval: Some(0.1),
        is_survivable: false,
        faults: vec![(fault, 0.001)],
        ..Scenario::plain(fault)
    }
}

/// The same, with a session open throughout.
fn with_session(fault: Fault) -> Scenario {
    Scenario { faults: vec![(Fault::Silence(0), 0.0), (fault, 0.001)], ..loaded(fault) }
}

#[track_caller]
fn check(scenario: &Scenario, holds: impl Fn(&Outcome) -> bool) {
    let runner = Runner::new();
    for entropy in 0..RUNS {
        let outcome = runner.run(scenario, Mode::KeepsSessions, entropy);
        let Outcome { violation, failures, dials, tunnels, trace, .. } = &outcome;
        assert!(
            violation.is_none() && holds(&outcome),
            "{scenario:?}\n{trace}violation: {violation:?}\nfailures: {failures:.2?}\ndials: {dials:.2?}\ntunnels: {tunnels:.2?}"
        );
    }
}

/// Whether every failure is a refused connection, and all are within this many seconds.
fn only_refuses_for(outcome: &Outcome, seconds: f64) -> bool {
    outcome
        .failures
        .iter()
        .all(|failure| failure.cause == Cause::Refused && failure.began >= outcome.ended_at - seconds)
}

#[test]
fn a_restart_of_the_only_node_fails_no_accepted_request() {
    let stop = |seconds| Fault::Stop(Process::Node, Signal::Term, seconds);
    check(&loaded(stop(0)), |outcome| only_refuses_for(outcome, 0.2));
    check(&loaded(stop(5)), |outcome| only_refuses_for(outcome, 5.2));
    check(&with_session(stop(0)), |outcome| only_refuses_for(outcome, 3.0));
    check(&Scenario { has_long_polls: true, ..loaded(stop(0)) }, |outcome| {
        only_refuses_for(outcome, 3.0) && outcome.polls.contains(&503)
    });
}

#[test]
fn a_restart_of_one_of_three_nodes_fails_no_request() {
    for tunnels in [1, 2] {
        let scenario = Scenario { nodes: 3, tunnels, ..loaded(Fault::Stop(Process::Node, Signal::Term, 0)) };
        check(&scenario, |outcome| outcome.failures.is_empty());
    }
}

#[test]
fn long_polls_do_not_prolong_the_restart_of_the_only_agent() {
    let scenario = Scenario { has_long_polls: true, ..loaded(Fault::Stop(Process::Agent, Signal::Term, 0)) };
    check(&scenario, |outcome| {
        outcome.polls.contains(&503)
            && outcome.failures.iter().all(|failure| failure.began >= outcome.ended_at - 3.0)
    });
}

#[test]
fn an_agent_dials_every_two_seconds_during_a_reboot() {
    for signal in [Signal::Term, Signal::Kill] {
        check(&loaded(Fault::Stop(Process::Node, signal, 60)), |outcome| outcome.outage() <= 2.0);
    }
}

#[test]
fn a_session_that_its_node_has_lost_does_not_delay_the_next_tunnel() {
    check(&with_session(Fault::Stop(Process::Node, Signal::Kill, 0)), |outcome| {
        outcome.tunnels_at(0.8) == [1]
    });
}

#[test]
fn an_agent_that_finds_no_other_node_stays_on_a_drained_one() {
    let scenario = Scenario {
        nodes: 2,
        balancer: Balancer::SourceHash,
        faults: vec![(Fault::Drain(30), 0.0)],
        ..loaded(Fault::Kick)
    };
    check(&scenario, |outcome| outcome.failures.is_empty() && outcome.tunnels_at(29.0) == [1, 0]);
}

#[test]
fn an_agent_leaves_a_drained_node_as_soon_as_it_can() {
    let drain = Scenario { nodes: 2, ..loaded(Fault::Drain(10)) };
    let has_moved_by =
        |time| move |outcome: &Outcome| outcome.tunnels_at(0.0)[1] == 1 && outcome.tunnels_at(time) == [1, 0];
    check(&drain, has_moved_by(0.8));
    check(&Scenario { tunnels: 2, ..drain.clone() }, has_moved_by(2.0));
    check(&Scenario { max_connections: Some(1), ..drain }, has_moved_by(3.0));
}

#[test]
fn a_kicked_agent_returns_to_the_only_node() {
    check(&loaded(Fault::Kick), |outcome| {
        outcome.failures.is_empty() && outcome.dials.iter().all(|at| *at < 5.0)
    });
}

#[test]
fn a_kicked_agent_on_a_slow_line_still_finds_the_third_node() {
    let scenario = Scenario {
        nodes: 3,
        tunnels: 2,
        latency_ms: 250,
        balancer: Balancer::LeastConn(3),
        faults: vec![(Fault::Silence(0), 9.0), (Fault::Kick, 0.0)],
        ..loaded(Fault::Kick)
    };
    check(&scenario, |outcome| outcome.tunnels_at(9.0)[0] == 1 && outcome.tunnels_at(60.0)[1..] == [1, 1]);
}

#[test]
fn replaced_tunnels_are_bounded() {
    let scenario = Scenario { load_interval: Some(5.0), ..loaded(Fault::Kicks(36)) };
    // The manual allows 16, beside the current tunnel and its replacement.
    check(&scenario, |outcome| outcome.tunnels.iter().all(|(_, tunnels)| tunnels[0] <= 18));
}

#[test]
fn the_only_nodes_tunnel_is_resumed_and_not_replaced() {
    check(&with_session(Fault::Break(Ends::Both)), |outcome| outcome.dials.len() == 1);
}

#[test]
fn a_get_leaves_a_suspect_tunnel() {
    let scenario = Scenario { has_standby: true, ..loaded(Fault::Silence(14)) };
    check(&scenario, |outcome| {
        outcome.failures.iter().all(|failure| failure.method == "POST" && failure.began < 2.5)
    });
}

#[test]
fn an_unproven_tunnel_gets_no_new_requests() {
    let blocked = loaded(Fault::Blocked { ends: Ends::Both, in_response: false });
    let scenario = Scenario { has_standby: true, latency_ms: 80, load_interval: Some(0.02), ..blocked };
    check(&scenario, |outcome| outcome.failures.iter().all(|failure| failure.began < 0.2));
}

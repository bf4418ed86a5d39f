//! The plan on a simulated clock. `tests/tunnels` runs it with real nodes.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::schedule::SEARCH_BACKOFF;
use super::*;

/// The time within which a node says that it shuts down.
const GRACE: Duration = Duration::from_secs(60);

fn node(id: &str) -> NodeId {
    id.parse().expect("a valid node ID")
}

#[test]
fn the_only_nodes_tunnel_is_replaced_only_if_it_does_not_resume_in_place() {
    let mut agent = Simulation::new(1);
    assert_eq!(agent.run(9_000, &["a"]), ["+a"]);
    agent.plan.set_cluster_size(1, agent.now);
    agent.plan.suspended(1, Resumption::Pending, agent.now);
    assert!(agent.run(500, &["a"]).is_empty());
    agent.plan.recovered(1, agent.now);
    assert!(agent.run(9_000, &["a"]).is_empty());
    agent.plan.moved(1, true, agent.now);
    assert!(agent.run(100, &[]).is_empty() && agent.plan.is_serving());
    assert_eq!(agent.run(9_000, &["a"]), ["+a", "-1"]);
}

/// A plan on a simulated clock, where dials complete instantly.
struct Simulation {
    plan: Plan,
    dials: u32,
    now: Instant,
}

impl Simulation {
    fn new(wanted: usize) -> Simulation {
        let now = Instant::now();
        Simulation { plan: Plan::new(wanted, now), now, dials: 0 }
    }

    /// Runs for `millis`, with dials reaching `nodes` in rotation. Returns the actions taken.
    fn run(&mut self, millis: u64, nodes: &[&str]) -> Vec<String> {
        let end = self.now + Duration::from_millis(millis);
        let mut nodes = nodes.iter().cycle();
        let mut done = Vec::new();
        loop {
            match self.plan.next(self.now) {
                Next::Dial => match nodes.next().inspect(|_| self.dials += 1) {
                    Some(id) if self.plan.opened(&node(id), self.now).is_some() => {
                        done.push(format!("+{id}"))
                    }
                    Some(_) => {}
                    None => drop(self.plan.dial_failed(self.now)),
                },
                Next::Close(id) | Next::Retire(id) | Next::Abort(id) => {
                    done.push(format!("-{id}"));
                    self.plan.ended(id, self.now);
                }
                Next::ReportDegraded => done.push("fewer".into()),
                Next::Wait(Some(until)) if until <= end => self.now = until.max(self.now),
                Next::Wait(_) => {
                    self.now = end;
                    return done;
                }
            }
        }
    }
}

#[test]
fn dials_until_it_has_enough_distinct_nodes() {
    let mut sim = Simulation::new(2);
    assert_eq!(sim.run(1000, &["a", "a", "b"]), ["+a", "+b"]);
    assert_eq!(sim.run(60_000, &["c"]), [""; 0], "and no more");
    let mut one = Simulation::new(1);
    assert_eq!(one.run(60_000, &["a", "b"]), ["+a"]);
}

#[test]
fn single_node_is_reported_once_and_retried_later() {
    let mut sim = Simulation::new(2);
    assert_eq!(sim.run(29_000, &["a"]), ["+a", "fewer"]);
    assert_eq!(sim.run(300_000, &["a"]), [""; 0]);
    assert_eq!(sim.run(300_000, &["b"]), ["+b"]);
    sim.plan.ended(2, sim.now);
    assert_eq!(sim.run(20_000, &["a"]), ["fewer"], "reported again after a recovery");
}

#[test]
fn searches_become_rare_until_a_node_joins() {
    for cluster_size in [None, Some(1), Some(3)] {
        let mut sim = Simulation::new(2);
        sim.plan.cluster_size = cluster_size;
        sim.run(86_400_000, &["a"]);
        assert!(sim.dials < 100, "{} dials in a day", sim.dials);
        if cluster_size.is_some() {
            sim.plan.set_cluster_size(4, sim.now);
            assert_eq!(sim.run(6_000, &["b"]), ["+b"]);
        }
    }
    let mut sim = Simulation::new(2);
    sim.plan.set_cluster_size(1, sim.now);
    sim.run(3_000_000, &["a"]);
    assert_eq!(sim.dials, 1 + MAX_ATTEMPTS);
    sim.plan.set_cluster_size(2, sim.now);
    assert_eq!(sim.run(6_000, &["a", "b"]), ["+b"]);
}

#[test]
fn draining_tunnel_closes_once_another_is_open() {
    let mut sim = Simulation::new(2);
    sim.run(1000, &["a", "b"]);
    sim.plan.drain(1, Duration::ZERO, sim.now);
    assert_eq!(sim.run(5000, &["a", "b", "c"]), ["+c", "-1"]);
    // With no third node it still closes, since another tunnel is open.
    sim.plan.drain(2, Duration::ZERO, sim.now);
    let mut done = sim.run(REPLACED_WITHIN.as_millis() as u64, &["b", "c"]);
    // Backoff is random, so five attempts may have failed by now.
    done.retain(|step| step != "fewer");
    assert_eq!(done, ["-2"]);
    // The only tunnel is replaced before it closes.
    let mut single = Simulation::new(1);
    single.run(1000, &["a"]);
    single.plan.drain(1, Duration::ZERO, single.now);
    assert_eq!(single.run(60_000, &["a", "a", "b"]), ["+b", "-1"]);
    // With no other node, the draining node gets the new tunnel before the old one closes.
    single.plan.drain(2, Duration::ZERO, single.now);
    assert_eq!(single.run(60_000, &["b"]), ["+b", "-2"]);
}

#[test]
fn a_node_that_drained_only_this_tunnel_gets_its_replacement_after_four_delays() {
    let mut sim = Simulation::new(1);
    sim.run(0, &["a"]);
    for id in 1..50 {
        sim.plan.drain(id, Duration::ZERO, sim.now);
        assert_eq!(sim.run(100 + 200 + 400 + 800, &["a"]), ["+a".to_owned(), format!("-{id}")]);
    }
}

#[test]
fn the_last_tunnel_stays_until_its_node_closes_it_or_it_blocks_its_replacement() {
    for grace in [Duration::ZERO, GRACE] {
        let mut sim = Simulation::new(2);
        sim.run(10_000, &["a"]);
        sim.plan.drain(1, grace, sim.now);
        assert_eq!(sim.run(3_600_000, &[]), [""; 0]);
        assert!(sim.plan.is_serving());
        sim.plan.at_limit(true, sim.now);
        assert_eq!(sim.run(0, &["b"]), ["-1", "+b"]);
    }
}

#[test]
fn a_restarted_node_is_reached_within_half_a_second_however_often_it_restarts() {
    let mut sim = Simulation::new(1);
    sim.run(0, &["a"]);
    for id in 1..100 {
        sim.plan.drain(id, GRACE, sim.now);
        sim.run(1_000, &[]);
        if id % 2 == 0 {
            sim.plan.suspended(id, Resumption::Pending, sim.now);
        } else {
            sim.plan.ended(id, sim.now);
        }
        sim.run(id * 90, &[]);
        assert_eq!(sim.run(500, &["a"]), ["+a"], "restart {id}");
    }
}

#[test]
fn delays_stay_short_for_two_minutes_after_the_last_tunnel_and_then_grow() {
    let mut sim = Simulation::new(1);
    sim.run(10_000, &["a"]);
    sim.plan.ended(1, sim.now);
    let mut longest_delay = |duration: Duration| {
        let end = sim.now + duration;
        let mut longest = Duration::ZERO;
        while sim.now < end {
            assert_eq!(sim.plan.next(sim.now), Next::Dial);
            let (_, delay) = sim.plan.dial_failed(sim.now);
            longest = longest.max(delay);
            sim.now += delay;
        }
        longest
    };
    // No delay is the limit itself, at which agents would dial in lockstep.
    assert!(longest_delay(Duration::from_secs(120)) < Duration::from_secs(2));
    assert!(longest_delay(Duration::from_secs(3_600)) > Duration::from_secs(10));
}

#[test]
fn a_suspended_tunnel_is_retired_only_once_it_is_replaced() {
    let mut sim = Simulation::new(1);
    sim.run(10_000, &["a"]);
    sim.plan.suspended(1, Resumption::Unsupported, sim.now);
    assert_eq!((sim.run(60_000, &[]).len(), sim.plan.is_serving()), (0, false));
    sim.plan.recovered(1, sim.now);
    assert_eq!((sim.run(60_000, &["a"]).len(), sim.plan.is_serving()), (0, true));
    sim.plan.suspended(1, Resumption::Unsupported, sim.now);
    assert_eq!(sim.run(0, &["a"]), ["+a", "-1"]);
    // It recovers during the dial. The new tunnel may already have requests.
    sim.plan.suspended(2, Resumption::Unsupported, sim.now);
    assert_eq!(sim.plan.next(sim.now), Next::Dial);
    sim.plan.recovered(2, sim.now);
    assert_eq!(sim.plan.opened(&node("a"), sim.now), Some(3));
    assert_eq!(sim.plan.next(sim.now), Next::Retire(2));
}

#[test]
fn any_node_replaces_the_only_suspended_tunnel_but_only_its_own_node_one_of_two() {
    for (wanted, replacement, retired) in [(1, "b", true), (2, "a", true), (2, "b", false)] {
        let mut sim = Simulation::new(wanted);
        sim.run(10_000, &["a"]);
        sim.plan.suspended(1, Resumption::Pending, sim.now);
        let done = sim.run(10_000, &[replacement]);
        assert_eq!(done.contains(&"-1".to_owned()), retired, "{wanted}, {replacement}: {done:?}");
    }
}

#[test]
fn avoided_node_is_used_as_a_last_resort() {
    let mut sim = Simulation::new(2);
    sim.run(1000, &["a", "b", "c"]);
    sim.plan.drain(1, Duration::ZERO, sim.now);
    assert_eq!(sim.run(5000, &["a", "b", "c"]), ["+c", "-1"]);
    sim.plan.drain(2, Duration::ZERO, sim.now);
    let mut done = sim.run(10_000, &["b", "c"]);
    // Five attempts may fail before the tunnel closes.
    done.retain(|step| step != "fewer");
    assert_eq!(done, ["-2", "+b"]);
}

#[test]
fn last_tunnel_is_replaced_immediately() {
    let mut sim = Simulation::new(2);
    sim.run(10_000, &["a", "b"]);
    assert!(!sim.plan.ended(1, sim.now), "there is another");
    assert!(sim.plan.ended(2, sim.now), "there is none");
    assert_eq!(sim.plan.next(sim.now), Next::Dial);
    sim.plan.dial_failed(sim.now);
    assert!(matches!(sim.plan.next(sim.now), Next::Wait(Some(_)) | Next::Dial));
    assert!(!sim.plan.ended(7, sim.now), "unknown tunnel");
}

/// Guards against a reconnect storm, such as when a token shared by many agents expires.
#[test]
fn short_lived_tunnels_back_off() {
    for wanted in [1, 2] {
        let mut sim = Simulation::new(wanted);
        let start = sim.now;
        let mut dials = 0;
        while sim.now < start + Duration::from_secs(60) {
            dials += sim.run(10, &["a", "b"]).iter().filter(|step| step.starts_with('+')).count();
            let open: Vec<_> = sim.plan.tunnels.iter().map(|tunnel| tunnel.id).collect();
            for id in open {
                sim.plan.ended(id, sim.now);
            }
        }
        assert!((2..300).contains(&dials), "{dials}");
    }
}

#[test]
fn tunnels_that_cannot_be_resumed_back_off_until_the_network_changes() {
    let mut sim = Simulation::new(1);
    let end = sim.now + Duration::from_secs(60);
    while sim.now < end {
        if !sim.run(10, &["a"]).is_empty() {
            sim.plan.suspended(sim.plan.next_id, Resumption::Pending, sim.now);
            sim.plan.ended(sim.plan.next_id, sim.now);
        }
    }
    assert!((2..100).contains(&sim.dials), "{}", sim.dials);
    sim.plan.network_changed(sim.now);
    assert_eq!(sim.run(0, &["a"]), ["+a"]);
}

#[test]
fn a_node_outside_the_cluster_is_searched_for_soon_after_its_loss() {
    let mut sim = Simulation::new(2);
    sim.plan.set_cluster_size(1, sim.now);
    sim.run(10_000, &["a", "b"]);
    sim.plan.ended(2, sim.now);
    sim.run(10_000, &["a"]);
    assert_eq!(sim.run(60_000, &["b"]), ["+b"]);
}

/// Runs a minute in which a load balancer refuses every dial. Returns after how long an old connection gives way.
fn eviction_behind_a_limit(sim: &mut Simulation) -> Option<Duration> {
    let start = sim.now;
    while sim.now < start + Duration::from_secs(60) {
        match sim.plan.next(sim.now) {
            Next::Wait(Some(until)) => sim.now = until,
            next => {
                assert_eq!(next, Next::Dial);
                sim.plan.dial_failed(sim.now);
                if sim.plan.limited(true, sim.now) {
                    return Some(sim.now - start);
                }
            }
        }
    }
    None
}

#[test]
fn a_limit_evicts_a_connection_promptly_unless_the_moved_tunnel_still_gets_requests() {
    for may_serve in [false, true].repeat(20) {
        let mut sim = Simulation::new(1);
        sim.run(10_000, &["a"]);
        sim.plan.moved(1, may_serve, sim.now);
        let eviction = eviction_behind_a_limit(&mut sim);
        assert_eq!(eviction.is_none(), may_serve);
        assert!(eviction.is_none_or(|after| (2_000..=2_500).contains(&after.as_millis())), "{eviction:?}");
    }
}

#[test]
fn a_suspended_tunnel_keeps_its_permit_only_while_the_whole_line_is_down() {
    for is_connected in [false, true] {
        let mut sim = Simulation::new(1);
        sim.run(10_000, &["a"]);
        sim.plan.suspended(1, Resumption::Pending, sim.now);
        assert!(!sim.plan.at_limit(is_connected, sim.now));
        assert_eq!(sim.plan.at_limit(is_connected, sim.now + Duration::from_secs(2)), is_connected);
    }
}

/// For any order of events: no two open tunnels share a node, there are never more than wanted, the last tunnel is
/// never closed, and the target is reached once nodes respond.
#[test]
fn converges_after_any_sequence_of_events() {
    for seed in 0..1000 {
        let mut rng = StdRng::seed_from_u64(seed);
        let wanted = rng.random_range(1..4);
        let mut plan = Plan::new(wanted, Instant::now());
        let mut now = Instant::now();
        let mut dialing = false;
        for step in 0..400 {
            let calm = step > 250;
            match plan.next(now) {
                Next::Dial => {
                    assert!(!dialing, "seed {seed}: two dials at once");
                    dialing = true;
                }
                Next::Close(_) => {
                    assert!(plan.open() > 0, "seed {seed}: closed without a replacement");
                }
                Next::Retire(_) => assert!(plan.open() > 0, "seed {seed}: retired without a replacement"),
                Next::ReportDegraded | Next::Abort(_) => {}
                Next::Wait(until) => {
                    let pause = Duration::from_millis(rng.random_range(0..2000));
                    now = if calm {
                        until.unwrap_or(now + SEARCH_BACKOFF.delay(0)).max(now)
                    } else {
                        now + pause
                    };
                }
            }
            let node = node(["a", "b", "c", "d"][rng.random_range(0..4)]);
            if dialing && rng.random_bool(0.7) {
                dialing = false;
                match rng.random_range(0..4) {
                    0 | 1 if !calm => drop(plan.dial_failed(now)),
                    _ => drop(plan.opened(&node, now)),
                }
            }
            let ids: Vec<_> = plan.tunnels.iter().map(|tunnel| tunnel.id).collect();
            if !ids.is_empty() && !calm {
                let id = ids[rng.random_range(0..ids.len())];
                match rng.random_range(0..8) {
                    0 => drop(plan.ended(id, now)),
                    1 => plan.drain(id, Duration::ZERO, now),
                    2 => drop(plan.suspended(id, Resumption::Pending, now)),
                    3 => drop(plan.recovered(id, now)),
                    _ => {}
                }
            }
            if plan.tunnels.iter().any(|tunnel| plan.is_replaced(tunnel)) {
                continue;
            }
            let open: Vec<_> = plan.tunnels.iter().filter(|tunnel| tunnel.is_open()).collect();
            assert!(open.len() <= wanted, "seed {seed}");
            for (n, tunnel) in open.iter().enumerate() {
                assert!(
                    open[..n].iter().all(|other| other.node != tunnel.node),
                    "seed {seed}: twice {}",
                    tunnel.node
                );
            }
        }
        assert_eq!(plan.open(), wanted, "seed {seed}");
    }
}

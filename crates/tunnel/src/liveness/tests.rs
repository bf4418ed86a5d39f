//! The lifecycle against a peer that the test controls. `tests/tunnels` runs both ends.

use std::time::Duration;

use tokio::time::Instant;

use super::lifecycle::{Counters, Event, Lifecycle};
use super::state::{CloseReason, Link};
use crate::{Settings, TunnelConfig};

const LOST: Event = Event::ConnectionLost(Duration::from_secs(10));

struct Fixture {
    lifecycle: Lifecycle,
    counters: Counters,
    start: Instant,
    millis: u64,
    pings: Vec<u64>,
}

impl Fixture {
    fn new() -> Fixture {
        let start = Instant::now();
        let lifecycle = Lifecycle::new(&Settings::from(&TunnelConfig::default()), start);
        Fixture { lifecycle, counters: Counters::default(), start, millis: 0, pings: Vec::new() }
    }

    fn now(&self) -> Instant {
        self.start + Duration::from_millis(self.millis)
    }

    fn send(&mut self, event: Event) -> Link {
        self.lifecycle.handle_event(event, self.now());
        self.lifecycle.link()
    }

    fn request(&mut self) {
        self.counters.requests += 1;
        self.counters.is_waiting = true;
    }

    /// Advances time to `millis` in steps of 100 ms, which is also the round trip.
    fn until(&mut self, millis: u64, responds: bool) -> Link {
        while self.millis < millis {
            let now = self.now();
            let has_pong = responds && self.lifecycle.pending().is_some();
            self.counters.received += if has_pong { 17 } else { 0 };
            self.lifecycle.observe(self.counters, now);
            if has_pong {
                self.lifecycle.handle_pong(now);
            }
            self.lifecycle.handle_timeout(now);
            if self.lifecycle.can_ping() && now >= self.lifecycle.poll_timeout() {
                self.lifecycle.ping_sent(now);
                self.pings.push(self.millis);
            }
            self.millis += 100;
        }
        self.lifecycle.link()
    }
}

#[test]
fn a_silent_tunnel_is_suspect_after_a_request_waits_two_seconds() {
    let mut fixture = Fixture::new();
    assert_eq!((fixture.until(5000, true), fixture.pings.len()), (Link::Healthy, 0), "no request is waiting");
    fixture.request();
    assert_eq!((fixture.until(6900, false), &fixture.pings[..]), (Link::Healthy, &[6000][..]));
    assert_eq!(fixture.until(7200, false), Link::Suspect);
    fixture.counters.is_waiting = false;
    assert_eq!(fixture.until(9000, false), Link::Suspect, "suspect until data arrives");
    fixture.counters.received += 1;
    assert_eq!(fixture.until(9200, false), Link::Healthy);
}

#[test]
fn pings_back_off_during_a_long_wait_on_a_healthy_tunnel() {
    let mut fixture = Fixture::new();
    fixture.request();
    assert_eq!(fixture.until(40_000, true), Link::Healthy);
    let gaps: Vec<_> = fixture.pings.windows(2).map(|pair| (pair[1] - pair[0]).div_ceil(1000)).collect();
    assert!(gaps.starts_with(&[3, 5, 9, 11]), "{gaps:?}");
    let before = fixture.pings.len();
    fixture.request();
    fixture.until(41_500, true);
    assert_eq!(fixture.pings.len(), before + 1, "a new request resets the backoff");
}

#[test]
fn an_outstanding_ping_counts() {
    let mut fixture = Fixture::new();
    fixture.send(Event::Ping);
    fixture.until(3000, false);
    fixture.request();
    assert_eq!(fixture.until(4000, false), Link::Healthy, "the request has waited for less than a second");
    assert_eq!((fixture.until(4200, false), fixture.pings.len()), (Link::Suspect, 1));
}

#[test]
fn a_ping_from_before_an_outage_proves_nothing() {
    for is_resumed in [false, true] {
        let mut fixture = Fixture::new();
        assert!(fixture.until(20_000, false).is_down());
        if is_resumed {
            fixture.send(Event::Resumed { has_progressed: true });
        }
        assert!(matches!(fixture.until(20_100, true), Link::Unproven { .. }));
        assert_eq!(fixture.until(20_200, true), Link::Healthy);
    }
}

#[test]
fn only_consecutive_resumptions_without_progress_close_a_tunnel() {
    let mut fixture = Fixture::new();
    for has_progressed in [false, false, true, false, false] {
        fixture.send(LOST);
        assert!(fixture.send(Event::Resumed { has_progressed }).is_suspended());
    }
    assert_eq!(fixture.send(Event::Resumed { has_progressed: false }), Link::Closed(CloseReason::NoProgress));
    assert_eq!(fixture.send(Event::Close(CloseReason::Ended)), Link::Closed(CloseReason::NoProgress));
}

#[test]
fn a_start_is_a_restart_unless_the_tunnel_responds_after_it() {
    for responds in [false, true] {
        let mut fixture = Fixture::new();
        fixture.send(Event::InstanceStarted);
        fixture.until(1000, responds);
        assert_eq!(fixture.until(20_000, false) == Link::Closed(CloseReason::Restarted), !responds);
    }
}

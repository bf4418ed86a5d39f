//! The `/metrics` handler, which updates gauges at scrape time.

use std::time::Duration;

use piko_units::unix_time;

use super::key_sets;
use crate::admin::state::State;
use crate::cluster::Status;
use crate::runtime::phase::Phase;
use crate::runtime::tls;

/// Renders the metrics in Prometheus format. Callers hold [`State::query_lock`], because a concurrent scrape could see
/// gauges between their reset and update.
pub(crate) fn metrics(state: &State, includes: fn(&str) -> bool) -> prometheus::Result<Vec<u8>> {
    registered(state);
    tunnels(state);
    links(state);
    config(state);
    node(state);
    certificates(state);
    state.metrics.render(state.workers.all(), includes)
}

fn node(state: &State) {
    let metrics = &state.metrics.node;
    let now = state.lifecycle.now();
    for (phase, label) in [
        (Phase::Starting, "starting"),
        (Phase::Serving, "serving"),
        (Phase::Drained, "drained"),
        (Phase::Leaving, "leaving"),
    ] {
        metrics.phase.with_label_values(&[label]).set((phase == now).into());
    }
    metrics.time.set(unix_time().as_secs() as i64);
    metrics.revocations_unsaved.set(state.revocations.local.is_unsaved().into());
}

fn certificates(state: &State) {
    let metrics = &state.metrics.tls;
    let of_proxy = state.proxy_certificates.update_metrics();
    for (port, server) in &state.certificates {
        // A port that has only ACME certificates has no default one.
        let mut periods = server.chain().map(|chain| tls::validity(&chain.cert)).unwrap_or_default();
        let client_cas = tls::validity(server.client_cas());
        for (gauge, periods) in [(&metrics.expiry, &periods), (&metrics.client_ca_expiry, &client_cas)] {
            if let Some(earliest) = periods.iter().map(|period| period.end).min() {
                gauge.with_label_values(&[port]).set(earliest);
            }
        }
        if *port == "proxy" {
            periods.extend_from_slice(&of_proxy);
        }
        metrics.set_validity(port, &periods, unix_time().as_secs() as i64);
    }
}

fn registered(state: &State) {
    let gauges = &state.metrics.gauges;
    let registered = state.registry.counts();
    gauges.endpoints.set(registered.endpoints as i64);
    gauges.upstreams.set(registered.upstreams as i64);
    gauges.aside.set(registered.ejected as i64);
    let nodes = state.table.table_sizes();
    for status in [Status::Active, Status::Unreachable, Status::Left] {
        let count = nodes.iter().filter(|(_, actual, _)| *actual == status).count();
        gauges.nodes.with_label_values(&[status.as_str()]).set(count as i64);
    }
    gauges.entries.reset();
    for (id, _, size) in &nodes {
        let entries = gauges.entries.with_label_values(&[id.as_str(), "false", "false"]);
        // Plus the two addresses, which `/status/gossip` also lists as entries.
        entries.set(*size as i64 + 2);
    }
}

fn config(state: &State) {
    let metrics = &state.config_metrics;
    metrics.digest.set(state.digest() as i64);
    match key_sets::digest(state) {
        Some(digest) => metrics.jwks_digest.with_label_values::<&str>(&[]).set(digest as i64),
        None => metrics.jwks_digest.reset(),
    }
    metrics.errors.set(state.snapshot.load().overlay.errors.len() as i64);
    if let Some(dynamic) = &state.dynamic {
        let is_up = dynamic.error().is_none() && !state.snapshot.load().overlay.is_waiting();
        metrics.source_up.with_label_values::<&str>(&[]).set(is_up.into());
    }
}

fn tunnels(state: &State) {
    let metrics = &state.metrics.targets;
    let tunnels = state.registry.tunnels();
    let unrouted = state.tunnels.unrouted();
    metrics.tunnel_streams.set(tunnels.iter().chain(&unrouted).map(|tunnel| tunnel.inflight() as i64).sum());
    let mut rtts: Vec<Duration> = tunnels.iter().filter_map(|tunnel| tunnel.round_trip()).collect();
    rtts.sort_unstable();
    metrics.tunnel_rtt.reset();
    for (label, share) in [("0.5", 0.5), ("0.99", 0.99), ("1", 1.0)] {
        let at = (rtts.len() as f64 * share).ceil() as usize;
        if let Some(rtt) = rtts.get(at.saturating_sub(1)) {
            metrics.tunnel_rtt.with_label_values(&[label]).set(rtt.as_secs_f64());
        }
    }
}

fn links(state: &State) {
    let metrics = &state.metrics.targets;
    metrics.forget_links();
    for node in state.table.active_remotes() {
        let id = [node.id.as_str()];
        let good = state.links.good(&node);
        metrics.links.with_label_values(&id).set(i64::from(good.is_some()));
        if let Some(rtt) = good.and_then(|link| link.round_trip()) {
            metrics.link_rtt.with_label_values(&id).set(rtt.as_secs_f64());
        }
        if let Some(link) = state.links.target(&node) {
            metrics.link_streams.with_label_values(&id).set(link.inflight() as i64);
            metrics.set_link_bytes(node.id.as_str(), link.byte_counters());
        }
    }
}

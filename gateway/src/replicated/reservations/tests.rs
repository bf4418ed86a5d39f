//! Tests of conflicts, reservations and automatic ports.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

use std::sync::Arc;

use piko_wire::{NodeId, Protocol};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::binder::{PortBinder, PortErrors};
use super::claim::Claim;
use super::request::{Permissions, ReservationRequest};
use super::store::{Lease, RESERVATION, Reservations};
use super::table::ReservationTable;
use crate::config::ProxyConfig;
use crate::names::{PublicPort, Resource};

fn config(proxy: Value) -> ProxyConfig {
    serde_json::from_value(proxy).unwrap()
}

fn acquire(
    reservations: &Arc<Reservations>,
    endpoint: &str,
    request: ReservationRequest,
) -> Result<Lease, String> {
    let endpoint = endpoint.parse().unwrap();
    let protocol = if request.port.is_some() { Protocol::Tcp } else { Protocol::Http };
    let request = request.checked(&endpoint, protocol).map_err(|(_, message)| message)?;
    let permissions = Permissions { token: None, plugin_allowed: true };
    reservations.acquire(&endpoint, &request, permissions).map_err(|(_, message)| message)
}

fn host(name: &str) -> ReservationRequest {
    ReservationRequest { hosts: vec![name.to_owned()], ..ReservationRequest::default() }
}

fn port(number: u16) -> ReservationRequest {
    ReservationRequest { port: Some(number), ..ReservationRequest::default() }
}

/// What a node has after a restart with its `data_dir`.
fn restarted(before: &Reservations) -> Arc<Reservations> {
    let after = Reservations::new(&ProxyConfig::default());
    after.restore(serde_json::from_value(json!(before.to_saved())).unwrap());
    after
}

/// Has `to` pull the claims of `from`.
fn pull(to: &Reservations, from: &Reservations, id: &str) {
    let (version, records) = from.export(None).unwrap();
    to.import(id.parse().unwrap(), version, records);
    to.refresh();
}

fn owner(table: &ReservationTable, host: &str) -> String {
    table.host(host).map(|claim| claim.endpoint.to_string()).unwrap_or_default()
}

#[test]
fn the_most_specific_host_wins() {
    let table = ReservationTable::configured(&config(json!({
        "domains": ["tunnel.example.org"],
        "agent_host": "agents.example.org",
        "endpoints": {
            "wide": { "hosts": ["*.example.org"] },
            "narrow": { "hosts": ["*.shop.example.org"] },
            "exact": { "hosts": ["a.shop.example.org"] },
        },
    })));
    for (name, expected) in [
        ("A.Shop.example.org.:443", "exact"),
        ("x.a.shop.example.org", "narrow"),
        ("shop.example.org", "wide"),
        ("example.org", ""),
        ("web.tunnel.example.org", ""),
        ("agents.example.org", ""),
        ("[::1]:80", ""),
    ] {
        assert_eq!(owner(&table, name), expected, "{name}");
    }
}

#[test]
fn conflicts_resolve_alike_in_any_order() {
    let claim = |host: &str, endpoint: &str, since: u64, active: bool| Claim {
        resource: Resource::Host(host.into()),
        endpoint: endpoint.parse().unwrap(),
        since,
        active,
        yields: false,
        is_exception: false,
    };
    let mut reservations = [
        claim("old.test", "z/web", 1, false),
        claim("old.test", "a/web", 2, true),
        claim("tie.test", "b", 3, true),
        claim("tie.test", "a", 3, true),
        claim("moved.test", "a", 4, false),
        claim("moved.test", "b", 4, true),
        claim("*.wild.test", "z/web", 5, true),
        claim("x.wild.test", "a/web", 6, true),
        claim("x.late.test", "z/web", 7, false),
        claim("*.late.test", "a/web", 8, true),
    ];
    for _ in 0..reservations.len() {
        reservations.rotate_left(1);
        let table = ReservationTable::default().resolve(reservations.iter().collect(), Default::default());
        let owners = ["old.test", "tie.test", "moved.test", "x.wild.test", "y.late.test"]
            .map(|name| owner(&table, name));
        assert_eq!(owners, ["z/web", "a", "b", "z/web", ""]);
    }
}

#[test]
fn agents_cannot_claim_what_belongs_to_others() {
    let reservations = Reservations::new(&config(json!({
        "domains": ["example.com"],
        "agent_host": "agents.test",
        "tenants": { "acme": { "domains": ["acme.example.com"] } },
        "endpoints": { "shop": { "hosts": ["shop.test", "*.shop.test"], "port": 5432 } },
    })));
    let _held = acquire(&reservations, "acme/web", host("www.acme.example.com")).unwrap();
    for (request, reason) in [
        (host("a.example.com"), "proxy.domains"),
        (host("agents.test"), "reserved"),
        (host("*.com"), "top-level"),
        (host("*.co.uk"), "top-level"),
        (host("*.gob.mx"), "top-level"),
        (host("a.acme.example.com"), "another tenant"),
        (host("www.acme.example.com"), "another tenant"),
        (host("shop.test"), "configured"),
        (host("a.shop.test"), "configured"),
        (port(5432), "configured"),
        (port(0), "proxy.ports.range"),
    ] {
        let message = acquire(&reservations, "web", request).err().unwrap();
        assert!(message.contains(reason), "{message}");
    }
    assert!(acquire(&reservations, "web", host("web.example.com")).is_ok());
    assert!(acquire(&reservations, "acme/web", host("web.example.com")).is_err());
    assert_eq!(acquire(&reservations, "shop", port(0)).unwrap().port, Some(5432));
}

#[test]
fn a_reload_displaces_an_agent() {
    let reservations = Reservations::new(&ProxyConfig::default());
    let _held = acquire(&reservations, "web", host("a.test")).unwrap();
    let configured = config(json!({ "endpoints": { "shop": { "hosts": ["a.test"] } } }));
    reservations.reload(ReservationTable::configured(&configured).into());
    assert_eq!(owner(&reservations.table(), "a.test"), "shop");
    assert_eq!(serde_json::to_value(reservations.status()).unwrap()[1]["state"], "conflict");
    reservations.reload(Default::default());
    assert_eq!(owner(&reservations.table(), "a.test"), "web");
}

#[test]
fn automatic_ports_are_stable_and_reserved() {
    let proxy = config(json!({ "ports": { "range": "15000-15001" } }));
    let one = Reservations::new(&proxy);
    let two = Reservations::new(&proxy);
    let first = acquire(&one, "db", port(0)).unwrap().port;
    assert_eq!(acquire(&two, "db", port(0)).unwrap().port, first);
    let second = acquire(&one, "cache", port(0)).unwrap();
    assert_ne!(second.port, first);
    assert!(acquire(&one, "third", port(0)).err().unwrap().contains("no port is free"));
    assert_eq!(acquire(&one, "db", port(0)).unwrap().port, first);
    one.expire(&[], Instant::now() + RESERVATION);
    assert_eq!(acquire(&one, "third", port(0)).unwrap().port, first);
}

#[test]
fn a_port_that_cannot_be_opened_is_skipped_or_refused() {
    let reservations = Reservations::new(&config(json!({ "ports": { "range": "15000-15009" } })));
    struct Binder;
    impl PortBinder for Binder {
        fn probe(&self, port: PublicPort) -> Result<(), String> {
            if port.number == 15007 { Ok(()) } else { Err("in use".into()) }
        }

        fn sync(&self) -> PortErrors {
            [(PublicPort { number: 15007, udp: true }, "taken since the probe".into())].into()
        }
    }
    let binder: Arc<dyn PortBinder> = Arc::new(Binder);
    reservations.set_port_binder(Arc::downgrade(&binder));
    let udp = ReservationRequest { udp: true, ..port(15007) };
    assert_eq!(acquire(&reservations, "dns", udp).err().unwrap(), "taken since the probe");
    assert_eq!(acquire(&reservations, "db", port(15000)).err().unwrap(), "in use");
    assert_eq!(acquire(&reservations, "db", port(0)).unwrap().port, Some(15007));
}

#[test]
fn an_endpoint_may_have_a_port_for_both_tcp_and_udp() {
    let reservations = Reservations::new(&config(json!({ "ports": { "range": "15000-15009" } })));
    let _tcp = acquire(&reservations, "dns", port(15000)).unwrap();
    let _udp = acquire(&reservations, "dns", ReservationRequest { udp: true, ..port(15000) }).unwrap();
    assert_eq!(reservations.table().ports().count(), 2);
}

#[test]
fn a_host_is_reserved_once_its_listener_is_gone() {
    let reservations = Reservations::new(&ProxyConfig::default());
    let lease = acquire(&reservations, "web", host("*.a.test")).unwrap();
    assert!(!reservations.table().host("x.a.test").unwrap().is_reserved);
    drop(lease);
    reservations.refresh();
    assert!(reservations.table().host("x.a.test").unwrap().is_reserved);
}

#[test]
fn claims_of_a_dead_node_expire() {
    let one = Reservations::new(&ProxyConfig::default());
    let two = Reservations::new(&ProxyConfig::default());
    let _held = acquire(&one, "acme/web", host("a.test")).unwrap();
    let (version, records) = one.export(None).unwrap();
    assert!(one.export(Some(version)).is_none());
    two.import("one".parse::<NodeId>().unwrap(), version, records);
    let now = Instant::now();
    two.expire(&[], now);
    assert!(acquire(&two, "other/web", host("a.test")).is_err());
    two.expire(&[], now + RESERVATION);
    assert!(acquire(&two, "other/web", host("a.test")).is_ok());
}

#[test]
fn hosts_of_a_tcp_listener_need_a_tls_mode() {
    let reservations = Reservations::new(&config(json!({
        "ports": { "range": "15000-15009" },
        "endpoints": { "vault": { "tls": "passthrough" } },
    })));
    let request = |name| ReservationRequest { port: Some(0), ..host(name) };
    assert!(acquire(&reservations, "vault", request("vault.test")).is_ok());
    assert!(
        acquire(&reservations, "db", request("db.test")).err().unwrap().contains("proxy.endpoints.db.tls")
    );
}

#[test]
fn a_lease_learns_of_an_older_claim_on_another_node() {
    let reservations = Reservations::new(&ProxyConfig::default());
    let lease = acquire(&reservations, "web", host("a.test")).unwrap();
    let losses = reservations.subscribe_losses();
    assert!(lease.check(&host("a.test")).is_ok());
    let older = json!([{"host": "a.test", "endpoint": "shop", "since_ms": 1, "state": "active"}]);
    reservations.import("other".parse().unwrap(), 1, serde_json::from_value(older).unwrap());
    reservations.refresh();
    assert!(losses.has_changed().unwrap());
    assert_eq!(
        lease.check(&host("a.test")),
        Err(("host_unavailable", "a.test is in use by endpoint shop".into()))
    );
}

#[test]
fn the_default_tenant_may_claim_a_bare_domain() {
    let reservations = Reservations::new(&config(json!({ "domains": ["a.test", "eu.a.test"] })));
    for (endpoint, name) in
        [("acme/web", "a.test"), ("web", "*.a.test"), ("web", "x.a.test"), ("web", "eu.a.test")]
    {
        assert!(acquire(&reservations, endpoint, host(name)).is_err(), "{endpoint}: {name}");
    }
    let _lease = acquire(&reservations, "web", host("a.test")).unwrap();
    assert_eq!(owner(&reservations.table(), "a.test"), "web");
}

#[test]
fn a_wildcard_does_not_serve_what_another_tenant_has_just_held() {
    let reservations = Reservations::new(&config(json!({
        "tenants": { "globex": { "domains": ["eu.apps.test"] } },
        "endpoints": { "globex/shop": { "hosts": ["shop.apps.test"] } },
    })));
    let _held = acquire(&reservations, "acme/all", host("*.apps.test")).unwrap();
    let owners =
        || ["shop", "a.eu", "other"].map(|name| owner(&reservations.table(), &format!("{name}.apps.test")));
    assert_eq!(owners(), ["globex/shop", "", "acme/all"]);
    reservations.reload(Arc::default());
    assert_eq!(owners(), ["", "", "acme/all"]);
    let _kept = acquire(&reservations, "globex/shop", host("shop.apps.test")).unwrap();
    reservations.expire(&[], Instant::now() + RESERVATION);
    reservations.refresh();
    assert_eq!(owners(), ["globex/shop", "acme/all", "acme/all"]);
    let new = Reservations::new(&ProxyConfig::default());
    let (version, records) = reservations.export(None).unwrap();
    new.import("old".parse().unwrap(), version, records);
    assert_eq!(json!(new.status()), json!(reservations.status()));
}

#[test]
fn a_saved_claim_of_any_node_holds_its_name_and_loses_to_one_that_was_made_meanwhile() {
    let [near, far] = [(); 2].map(|()| Reservations::new(&ProxyConfig::default()));
    let _held = [(&near, "near.a.test"), (&far, "far.b.test")]
        .map(|(node, name)| acquire(node, "acme/web", host(name)));
    pull(&near, &far, "far");
    let near = restarted(&restarted(&near));
    for wildcard in ["*.a.test", "*.b.test"] {
        assert!(acquire(&near, "globex/all", host(wildcard)).is_err(), "{wildcard}");
    }
    let records = ["near.a.test", "far.b.test"]
        .map(|name| json!({ "host": name, "endpoint": "globex/web", "since_ms": 2 }));
    near.import("other".parse().unwrap(), 1, serde_json::from_value(json!(records)).unwrap());
    near.refresh();
    assert_eq!(["near.a.test", "far.b.test"].map(|name| owner(&near.table(), name)), ["globex/web"; 2]);
}

#[test]
fn a_removed_host_stays_out_of_a_wildcard_on_a_node_that_starts_later() {
    let old = Reservations::new(&config(
        json!({ "endpoints": { "globex/shop": { "hosts": ["shop.apps.test"] } } }),
    ));
    let _held = acquire(&old, "acme/all", host("*.apps.test")).unwrap();
    old.reload(Arc::default());
    let new = Reservations::new(&ProxyConfig::default());
    pull(&new, &old, "old");
    for node in [new, restarted(&old)] {
        assert_eq!(
            ["shop.apps.test", "www.apps.test"].map(|name| owner(&node.table(), name)),
            ["", "acme/all"]
        );
    }
}

#[test]
fn a_tenant_reuses_its_reservations_and_leaves_ports_for_others() {
    let reservations = Reservations::new(&config(json!({ "ports": { "range": "15000-15011" } })));
    let start = |n: usize| acquire(&reservations, &format!("acme/dev-{n}"), port(0));
    for n in 0..30 {
        drop(start(n).unwrap());
    }
    let held: Vec<_> = (30..50).map_while(|n| start(n).ok()).collect();
    assert_eq!(held.len(), 10);
    for number in 15000..=15011 {
        assert!(acquire(&reservations, "acme/more", port(number)).is_err());
    }
    assert!(start(50).err().unwrap().contains("its share of proxy.ports.range"));
    let other = |n: usize| acquire(&reservations, &format!("globex/db-{n}"), port(0));
    let _first = other(0).unwrap();
    drop(held);
    let more: Vec<_> = (1..12).map_while(|n| other(n).ok()).collect();
    assert_eq!(more.len(), 5, "reservations give way until both hold half");
}

#[test]
fn a_deletion_frees_the_claims_of_a_node_that_was_down() {
    let reservations = Reservations::new(&ProxyConfig::default());
    let record = |host: &str| {
        serde_json::from_value(
            json!({ "host": host, "endpoint": "acme/web", "since_ms": 1, "state": "active" }),
        )
        .unwrap()
    };
    let saved = json!([
        { "host": "own.test", "endpoint": "acme/web", "since_ms": 1, "remaining": 300 },
        { "host": "far.test", "endpoint": "acme/web", "since_ms": 1, "remaining": 300, "node": "far" },
    ]);
    reservations.restore(serde_json::from_value(saved).unwrap());
    reservations.import("crashed".parse().unwrap(), 1, vec![record("remote.test")]);
    assert_eq!(reservations.status().len(), 3);
    let deletion = piko_auth::Revocation::of_deletion("acme".parse().unwrap(), 2);
    reservations.set_revocations(Arc::new(arc_swap::ArcSwap::from_pointee([deletion].into_iter().collect())));
    reservations.expire(&[], Instant::now());
    assert!(reservations.status().is_empty());
}

#[test]
fn only_the_tenant_that_holds_most_loses_a_reserved_port() {
    let reservations = Reservations::new(&config(json!({ "ports": { "range": "15000-15019" } })));
    let start = |tenant: &str, count: usize| -> Result<Vec<_>, _> {
        (0..count).map(|n| acquire(&reservations, &format!("{tenant}/db-{n}"), port(0))).collect()
    };
    let [busy, quiet, _third] =
        [("busy", 17), ("quiet", 2), ("third", 1)].map(|(id, n)| start(id, n).unwrap());
    drop(quiet);
    assert!(start("new", 1).is_err());
    drop(busy);
    assert!(start("new", 1).is_ok());
}

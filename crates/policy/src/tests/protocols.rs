//! The protocols of Go agents.

use piko_wire::Protocol::{self, Http, Tcp};

use super::Fixture;
use crate::PluginHooks;

const NONE: PluginHooks = PluginHooks { sees_http: false, sees_tcp: false };
const HTTP: PluginHooks = PluginHooks { sees_http: true, ..NONE };
const TCP: PluginHooks = PluginHooks { sees_tcp: true, ..NONE };

fn served(endpoints: &str, name: &str, hooks: PluginHooks) -> Vec<Protocol> {
    Fixture::new(endpoints).set.protocols(&name.parse().unwrap(), hooks).protocols
}

#[test]
fn tcp_is_served_only_where_it_bypasses_nothing() {
    for open in ["", "b: {max_body: 1KiB}", "a: {access: {any_of: [{ips: [10.0.0.0/8]}]}, bandwidth: 1MiB}"] {
        assert_eq!(served(open, "a", NONE), [Http, Tcp], "{open}");
    }
    for guard in [
        "routes: [{path: /admin, endpoint: b}]",
        "headers: {}",
        "cors: {origins: ['*']}",
        "max_body: 1KiB",
        "rate_limit: {requests: 1, per: 1s}",
        "access: {any_of: [{ips: [10.0.0.0/8]}, {token: {}}]}",
    ] {
        assert_eq!(served(&format!("'*': {{{guard}}}"), "acme/a", NONE), [Http], "{guard}");
    }
    assert_eq!(served("", "a", PluginHooks { sees_http: true, sees_tcp: true }), [Http]);
    assert_eq!(served("", "*.s3", NONE), [Http]);
}

#[test]
fn a_plugin_cannot_reroute_tcp_to_an_internal_endpoint() {
    assert_eq!(served("a: {internal: true}", "a", NONE), [Http]);
    assert_eq!(served("a: {internal: true, protocol: tcp}", "a", NONE), [Tcp]);
    assert!(served("a: {internal: true}", "a", TCP).is_empty());
}

#[test]
fn http_is_not_served_on_a_tcp_endpoint() {
    assert_eq!(served("a: {port: 5432}", "a", NONE), [Tcp]);
    assert_eq!(served("", "a", TCP), [Tcp]);
    assert!(served("a: {port: 5432}", "a", HTTP).is_empty(), "the operator has to choose");
}

#[test]
fn the_most_specific_choice_wins() {
    let endpoints = "'*': {protocol: http}, 'db-*': {protocol: tcp}, db-ui: {protocol: any, max_body: 1KiB}";
    assert_eq!(served(endpoints, "shop", TCP), [Http]);
    assert_eq!(served(endpoints, "db-1", HTTP), [Tcp]);
    assert_eq!(served(endpoints, "db-ui", NONE), [Http, Tcp]);
}

#[test]
fn the_target_of_a_route_takes_no_tcp() {
    for (from, target) in
        [("a", "b"), ("a", "B"), ("acme/a", "acme/b"), ("'*/a'", "acme/b"), ("'a*'", "acme/b")]
    {
        assert_eq!(
            served(&format!("{from}: {{routes: [{{path: /x, endpoint: b}}]}}"), target, NONE),
            [Http],
            "{from}"
        );
    }
    assert_eq!(served("a: {routes: [{path: /x, endpoint: b}]}", "acme/b", NONE), [Http, Tcp]);
}

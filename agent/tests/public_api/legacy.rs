//! Paths from release f304093 that remain available as deprecated aliases.

#![allow(deprecated, reason = "the deprecated paths are under test")]

use piko_agent::config::{AgentConfig, Listener};
use piko_tunnel::EndpointId;
use piko_tunnel::endpoint::{self, InvalidEndpoint};

fields! {
    Listener { endpoint: EndpointId }
}

#[test]
fn the_tunnel_crate_still_names_endpoint_ids() {
    let config = AgentConfig { endpoints: vec!["web/localhost:4000".into()], ..AgentConfig::default() };
    let listeners = config.resolve().expect("the shorthand is valid");
    assert_eq!("web".parse::<EndpointId>().as_ref(), Ok(&listeners[0].endpoint));
    assert_eq!("".parse::<endpoint::EndpointId>(), Err(InvalidEndpoint::Empty));
}

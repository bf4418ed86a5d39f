//! Validation of a listener's `destinations`.

use piko_service::Address;
use piko_units::Invalid;
use piko_wire::DestinationList;
use serde::{Deserialize as _, Deserializer, Serializer};

use super::address::{HttpAddr, HttpScheme, Protocol, ServiceAddr};
use super::listener::ListenerConfig;

/// The only item of a list that was written empty. In the public `Vec`, no item means that the key is unset.
const NONE: &str = "(no destinations)";

pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    let items = Vec::<String>::deserialize(deserializer)?;
    Ok(if items.is_empty() { vec![NONE.into()] } else { items })
}

pub(super) fn serialize<S: Serializer>(items: &[String], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(as_written(items))
}

pub(super) fn as_written(items: &[String]) -> &[String] {
    if items == [NONE] { &[] } else { items }
}

/// Returns the list, and the address that stands for it in [`super::Listener::service`].
pub(super) fn resolve(key: &str, config: &ListenerConfig) -> Result<(DestinationList, ServiceAddr), Invalid> {
    let conflicts = [
        ("addr", !config.addr.is_empty(), "the client names the address"),
        ("protocol", config.udp, "destinations are for tcp and http"),
        ("remote_port", !config.remote_port.is_empty(), "clients of a public port cannot name one"),
        ("hosts", !config.hosts.is_empty(), "clients of a custom domain cannot name one"),
        ("routes", !config.routes.is_empty(), "the client names the port"),
        ("health", config.health.is_some(), "there is no single service to check"),
    ];
    if let Some((name, _, reason)) = conflicts.into_iter().find(|(_, is_set, _)| *is_set) {
        let message = format!("conflicts with destinations: {reason}; remove one of them");
        return Err(Invalid::new(format!("{key}.{name}"), message));
    }
    let items = as_written(&config.destinations);
    let list = DestinationList::parse(items).map_err(|(i, e)| {
        Invalid::new(format!("{key}.destinations[{i}]"), format!("{:?} {e}", config.destinations[i]))
    })?;
    let host = list.only_host().map(|host| host.to_bare_string());
    let service = match (config.protocol, host.or_else(|| items.is_empty().then(|| "localhost".to_owned()))) {
        (Protocol::Tcp, _) => unspecified(Protocol::Tcp, "*".into()),
        (Protocol::Http, Some(host)) => unspecified(Protocol::Http, host),
        (Protocol::Http, None) => {
            let message =
                "must have one host for HTTP, as in localhost:3000-9999; for several, set protocol: tcp";
            return Err(Invalid::new(format!("{key}.destinations"), message));
        }
    };
    Ok((list, service))
}

/// The value of the frozen [`super::Listener::service`] for a listener without an address of its own.
pub(super) fn unspecified(protocol: Protocol, host: String) -> ServiceAddr {
    let place = Address::Tcp { host, port: 0 };
    match protocol {
        Protocol::Tcp => ServiceAddr::Tcp(place),
        Protocol::Http => {
            ServiceAddr::Http(HttpAddr { scheme: HttpScheme::Http, place, prefix: String::new() })
        }
    }
}

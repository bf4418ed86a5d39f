//! Validation of a listener's `destinations`.

use piko_service::Address;
use piko_units::Invalid;
use piko_wire::DestinationList;

use super::address::{HttpAddr, HttpScheme, Protocol, ServiceAddr};
use super::listener::ListenerConfig;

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
    let list = DestinationList::parse(&config.destinations).map_err(|(i, e)| {
        Invalid::new(format!("{key}.destinations[{i}]"), format!("{:?} {e}", config.destinations[i]))
    })?;
    let service = match (config.protocol, list.only_host()) {
        (Protocol::Tcp, _) => ServiceAddr::Tcp(Address::Tcp { host: "*".into(), port: 0 }),
        (Protocol::Http, Some(host)) => {
            let place = Address::Tcp { host: host.to_bare_string(), port: 0 };
            ServiceAddr::Http(HttpAddr { scheme: HttpScheme::Http, place, prefix: String::new() })
        }
        (Protocol::Http, None) => {
            let message =
                "must have one host for HTTP, as in localhost:3000-9999; for several, set protocol: tcp";
            return Err(Invalid::new(format!("{key}.destinations"), message));
        }
    };
    Ok((list, service))
}

//! Validation of a listener's `hosts`, `remote_port` and `udp`.

use piko_service::Address;
use piko_units::Invalid;

use super::address::ServiceAddr;
use super::listener::ListenerConfig;

/// Keeps a `listen` message within the size of a control line.
const MAX_HOSTS: usize = 64;
/// RFC 1035, section 2.3.4.
const MAX_HOST_LENGTH: usize = 253;

/// Validates the keys, and returns the requested port: 0 for `auto`.
pub(super) fn resolve(
    key: &str,
    config: &ListenerConfig,
    service: &ServiceAddr,
) -> Result<Option<u16>, Invalid> {
    let invalid = |name: &str, message: &str| Invalid::new(format!("{key}.{name}"), message);
    if config.hosts.len() > MAX_HOSTS {
        return Err(invalid("hosts", &format!("exceeds the limit of {MAX_HOSTS} hosts; use a wildcard")));
    }
    if let Some((i, host)) = config.hosts.iter().enumerate().find(|(_, host)| !is_host(host)) {
        let message =
            format!("{host:?} is not a host name; use a form like app.example.com or *.example.com");
        return Err(invalid(&format!("hosts[{i}]"), &message));
    }
    if config.udp {
        match service {
            ServiceAddr::Http(_) => return Err(invalid("udp", "does not apply to HTTP; set protocol: udp")),
            ServiceAddr::Tcp(Address::Unix(_)) => {
                return Err(invalid("addr", "a UDP service needs a port or host:port, not a Unix socket"));
            }
            ServiceAddr::Tcp(Address::Tcp { .. }) => {}
        }
        let unsupported = [
            ("hosts", !config.hosts.is_empty()),
            ("proxy_protocol", config.proxy_protocol.is_some()),
            ("health", config.health.is_some()),
        ];
        if let Some((name, _)) = unsupported.into_iter().find(|(_, is_set)| *is_set) {
            return Err(invalid(name, "does not apply to UDP; remove it"));
        }
    }
    match (config.remote_port.as_str(), service) {
        ("", _) => Ok(None),
        (_, ServiceAddr::Http(_)) => {
            Err(invalid("remote_port", "requires protocol: tcp or udp; for an HTTP service, set hosts"))
        }
        ("auto", _) => Ok(Some(0)),
        (number, _) => match number.parse::<u16>() {
            Ok(port @ 1..) => Ok(Some(port)),
            _ => Err(invalid("remote_port", "must be a port from 1 to 65535, or auto")),
        },
    }
}

/// Catches URLs and ports. The node converts internationalized names and has the last word.
pub(crate) fn is_host(host: &str) -> bool {
    let name = host.strip_prefix("*.").unwrap_or(host);
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_') || !c.is_ascii();
    let is_label = |label: &str| !label.is_empty() && label.chars().all(is_allowed);
    host.len() <= MAX_HOST_LENGTH && name.strip_suffix('.').unwrap_or(name).split('.').all(is_label)
}

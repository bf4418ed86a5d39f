//! The log lines for a listener that a node has confirmed.

use std::time::Duration;

use piko_tunnel::control::ENDPOINT_SHARED;
use piko_units::HumanDuration;
use tracing::{info, warn};

use crate::config::AgentConfig;
use crate::public_url::{Public, printable};
use crate::registry::Entry;
use crate::service::{IN_PROCESS, Service};

/// The explanation for a missing URL if the node gives none.
const NO_REASON: &str =
    "the node reports none; check its proxy.public_url, and that the name can be a subdomain";
/// The maximum number of warnings from nodes that are kept per listener.
pub(crate) const MAX_WARNINGS: usize = 16;

/// Logs where clients reach the listener, or why they cannot.
pub(super) fn urls(entry: &Entry, public: &Public) {
    let endpoint = entry.service.endpoint.as_str();
    let service = entry.service.addr.as_str();
    let url = public.url.as_deref().map(|url| entry.service.client_url(url));
    let url = url.as_deref();
    let address = public.address.as_deref();
    let proxy = if url.is_none() { public.proxy.as_deref() } else { None };
    let reason = public.no_url.as_deref().or(proxy.is_none().then_some(NO_REASON));
    let no_url = if public.has_address() { None } else { reason };
    if entry.required {
        // A terminal omits this target, because the command lists the initial listeners itself.
        info!(target: "piko_agent::agent", endpoint, service, url, address, proxy, no_url, "endpoint published");
    } else {
        info!(endpoint, service, url, address, proxy, no_url, "endpoint published");
    }
}

/// Warns about a configured timeout that the node's would preempt.
pub(super) fn check_timeout(service: &Service, node_ms: u64) {
    let is_longer = service.timeout.is_none_or(|timeout| timeout > Duration::from_millis(node_ms));
    if is_longer && service.addr != IN_PROCESS && service.timeout != AgentConfig::default().timeout.limit() {
        warn!(
            endpoint = service.endpoint.as_str(),
            "timeout is longer than the node's, which responds 504 after {}; also raise proxy.timeout on the node, \
             or the endpoint's timeout in proxy.endpoints",
            HumanDuration::millis(node_ms)
        );
    }
}

/// Logs a node's warning, once for all tunnels.
pub(super) fn warning(entry: &Entry, code: &str, message: &str) {
    let endpoint = entry.service.endpoint.as_str();
    let message = printable(message);
    // The closure always returns false, so that recording a warning wakes nobody who waits for the status.
    entry.status.send_if_modified(|status| {
        if entry.service.is_closed || status.warnings.len() >= MAX_WARNINGS || status.warnings.contains(&message) {
            return false;
        }
        if code != ENDPOINT_SHARED {
            warn!(endpoint, code = printable(code), "{message}");
        } else if status.is_name_implied {
            warn!(endpoint, code, "{message}; the name came from the token, so another service needs a name and a token of its own");
        } else {
            return false;
        }
        status.warnings.push(message);
        false
    });
}

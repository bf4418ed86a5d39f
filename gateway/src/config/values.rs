//! Value types specific to the node configuration: domains and listen addresses.

use piko_policy::normal_domain;
use piko_units::{BindAddr, Invalid};

/// Validates a domain.
///
/// # Errors
/// Returns an error for a URL, a port, whitespace or a misplaced `*`.
pub(super) fn check_domain(key: &str, domain: &str) -> Result<(), Invalid> {
    let normal = normal_domain(domain);
    let label = |label: &str| {
        !label.is_empty()
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'))
    };
    if normal.split('.').all(label) {
        return Ok(());
    }
    Err(Invalid::new(key, format!("{domain:?} is not a valid domain; expected a value like example.com")))
}

/// Parses a default `bind_addr`.
pub(super) fn bind(addr: &str) -> BindAddr {
    addr.parse().expect("a constant address is valid")
}

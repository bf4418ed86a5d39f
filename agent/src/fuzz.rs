//! Fuzz targets, run by the test below and by `make fuzz` (tests/fuzz).

use crate::config::{Protocol, parse_addr};
pub use crate::forward::proxy::fuzz::socks_handshake;

/// Checks that any input parses as a service address or yields an error message.
pub fn service_addr(input: &[u8]) {
    let Ok(text) = std::str::from_utf8(input) else { return };
    for protocol in [Protocol::Http, Protocol::Tcp] {
        let shown = parse_addr(text, protocol).map_or_else(|e| e.to_string(), |addr| addr.to_string());
        assert!(!shown.is_empty(), "{text:?}");
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn any_service_address() {
        piko_test_mutate::run("service_addr", super::service_addr);
    }
}

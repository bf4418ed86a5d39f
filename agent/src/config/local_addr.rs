//! The listen address of a forwarder's port.

use piko_units::{BindAddr, Invalid, InvalidValue};

#[derive(Debug, Clone)]
pub(crate) struct LocalAddr {
    pub(crate) addr: BindAddr,
    /// It stands for both loopback addresses.
    pub(crate) is_localhost: bool,
}

impl LocalAddr {
    /// Parses the value of `key`. A port alone is on `localhost`.
    pub(crate) fn parse(key: &str, text: &str) -> Result<LocalAddr, Invalid> {
        let addr =
            text.parse::<u16>().map_or_else(|_| text.parse(), |port| format!("127.0.0.1:{port}").parse());
        let addr = addr.map_err(|e: InvalidValue| Invalid::new(key, e.to_string()))?;
        Ok(LocalAddr {
            addr,
            is_localhost: text.strip_prefix("localhost:").unwrap_or(text).parse::<u16>().is_ok(),
        })
    }
}

//! Deprecated paths of the configuration types in release f304093.
//!
//! Programs that embed an agent or a node named these types through this crate. New code should
//! depend on the crates that define them.

/// Value types, which moved to `piko-units` and `piko-tunnel`.
pub mod config {
    pub use piko_tunnel::TunnelConfig;
    pub use piko_units::{BindAddr, ByteSize, ConfigSpec, HumanDuration, Invalid, Secret, text_or_number};
}

/// Access log configuration, which moved to `piko-telemetry`.
pub mod access_log {
    pub use piko_telemetry::access_log::{AccessLogConfig, HeaderLists};
}

/// Log configuration, which moved to `piko-telemetry`.
pub mod log {
    pub use piko_telemetry::log::LogConfig;
}

/// TLS configuration, which moved to `piko-net`.
pub mod tls {
    pub use piko_net::tls::{ClientTlsConfig, ServerTlsConfig, TlsError};
}

#[cfg(test)]
mod tests {
    use crate::access_log::{AccessLogConfig, HeaderLists};
    use crate::config::{BindAddr, ByteSize, HumanDuration, Invalid, Secret, TunnelConfig};
    use crate::log::LogConfig;
    use crate::tls::{ClientTlsConfig, ServerTlsConfig};

    #[test]
    fn the_old_paths_name_working_types() {
        let tunnel = TunnelConfig {
            stream_window: ByteSize(1 << 20),
            ping_interval: HumanDuration::secs(10),
            ..TunnelConfig::default()
        };
        assert_eq!(tunnel.validate(), Ok::<(), Invalid>(()));
        assert_eq!(LogConfig::default().validate(), Ok(()));
        assert_eq!(ClientTlsConfig::default().validate("tls"), Ok(()));
        assert_eq!(ServerTlsConfig::default().validate("tls"), Ok(()));
        assert_eq!(AccessLogConfig::default().request_headers, HeaderLists::default());
        assert_eq!(":8000".parse::<BindAddr>().map(|addr| addr.socket().port()), Ok(8000));
        assert!(Secret::default().is_empty());
    }
}

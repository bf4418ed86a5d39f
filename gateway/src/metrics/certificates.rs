//! Metrics of the proxy port's certificates.

use piko_telemetry::metrics::{counters, gauges};
use prometheus::{IntCounterVec, IntGaugeVec, Registry};

pub(crate) struct CertificateMetrics {
    /// A vector without labels, so that it is absent rather than 0 while there is no certificate.
    expiry: IntGaugeVec,
    pub(crate) orders: IntCounterVec,
}

impl CertificateMetrics {
    pub(crate) fn new(r: &Registry) -> CertificateMetrics {
        CertificateMetrics {
            expiry: gauges(
                r,
                "piko_certificate_expiry_timestamp_seconds",
                "Earliest expiry time of the proxy port's certificates, from files and ACME, as a Unix timestamp",
                &[],
            ),
            orders: counters(
                r,
                "piko_acme_orders_total",
                "Certificates ordered by this node; `result` is `issued` or `failed`",
                &["result"],
            ),
        }
    }

    pub(crate) fn set_expiry(&self, earliest: Option<i64>) {
        let labels: [&str; 0] = [];
        match earliest {
            Some(expires) => self.expiry.with_label_values(&labels).set(expires),
            None => self.expiry.reset(),
        }
    }
}

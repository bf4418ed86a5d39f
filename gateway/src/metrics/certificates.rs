//! Metrics of the proxy port's certificates.

use std::ops::Range;

use piko_telemetry::metrics::{counters, gauges};
use prometheus::{IntCounterVec, IntGaugeVec, Registry};

/// A certificate is expiring in its last two weeks, or in the last quarter of a shorter lifetime.
const EXPIRING_SECONDS: i64 = 14 * 24 * 3600;

pub(crate) struct CertificateMetrics {
    /// A vector without labels, so that it is absent rather than 0 while there is no certificate.
    expiry: IntGaugeVec,
    expiring: IntGaugeVec,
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
            expiring: gauges(
                r,
                "piko_certificates_expiring",
                "Names on the proxy port whose certificate has less than 14 days and less than a quarter of its lifetime left",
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

    /// `periods` are the validity periods of the certificates in use, in Unix seconds.
    pub(crate) fn set_validity(&self, periods: &[Range<i64>], now: i64) {
        let labels: [&str; 0] = [];
        let Some(earliest) = periods.iter().map(|period| period.end).min() else {
            self.expiry.reset();
            return self.expiring.reset();
        };
        let is_expiring =
            |period: &&Range<i64>| period.end - now < EXPIRING_SECONDS.min((period.end - period.start) / 4);
        self.expiry.with_label_values(&labels).set(earliest);
        self.expiring.with_label_values(&labels).set(periods.iter().filter(is_expiring).map(|_| 1).sum());
    }
}

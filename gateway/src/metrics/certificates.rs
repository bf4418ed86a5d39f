//! Metrics of the ports' certificates.

use std::ops::Range;

use piko_telemetry::metrics::{counters, gauges};
use prometheus::{IntCounterVec, IntGaugeVec, Registry};

const DAY: i64 = 24 * 3600;

/// Whether a certificate is in its last two weeks, or in the last quarter of a shorter lifetime.
fn is_expiring(period: &Range<i64>, now: i64) -> bool {
    period.end - now < (14 * DAY).min((period.end - period.start) / 4)
}

/// Whether it is in its last day, or in the last eighth of a shorter lifetime.
fn is_critical(period: &Range<i64>, now: i64) -> bool {
    period.end - now < DAY.min((period.end - period.start) / 8)
}

/// Of every port with TLS.
pub(crate) struct TlsMetrics {
    pub(crate) expiry: IntGaugeVec,
    pub(crate) client_ca_expiry: IntGaugeVec,
    expiring: IntGaugeVec,
}

impl TlsMetrics {
    pub(super) fn new(r: &Registry) -> TlsMetrics {
        TlsMetrics {
            expiry: gauges(
                r,
                "piko_tls_certificate_expiry_timestamp_seconds",
                "Earliest expiry time in a port's certificate chain, as a Unix timestamp",
                &["port"],
            ),
            client_ca_expiry: gauges(
                r,
                "piko_tls_client_ca_expiry_timestamp_seconds",
                "Earliest expiry time in a port's `client_cas`, as a Unix timestamp",
                &["port"],
            ),
            expiring: gauges(
                r,
                "piko_tls_certificate_expiring",
                "1 if a certificate of the port has less than 14 days and a quarter of its lifetime left (`warning`), or \
                 less than a day and an eighth (`critical`), else 0",
                &["port", "level"],
            ),
        }
    }

    /// `periods` are the validity periods of the port's certificates, in Unix seconds.
    pub(crate) fn set_validity(&self, port: &str, periods: &[Range<i64>], now: i64) {
        let set =
            |level, is_reached: bool| self.expiring.with_label_values(&[port, level]).set(is_reached.into());
        set("warning", periods.iter().any(|period| is_expiring(period, now)));
        set("critical", periods.iter().any(|period| is_critical(period, now)));
    }
}

/// Of the proxy port.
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
        let expiring = periods.iter().filter(|period| is_expiring(period, now));
        self.expiry.with_label_values(&labels).set(earliest);
        self.expiring.with_label_values(&labels).set(expiring.map(|_| 1).sum());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thresholds_follow_a_short_lifetime() {
        for (days, hours_left, expected) in [
            (1, 8, (false, false)),
            (1, 5, (true, false)),
            (1, 2, (true, true)),
            (90, 25, (true, false)),
            (90, 23, (true, true)),
        ] {
            let period = 0..days * DAY;
            let now = days * DAY - hours_left * 3600;
            assert_eq!(
                (is_expiring(&period, now), is_critical(&period, now)),
                expected,
                "{days} d, {hours_left} h"
            );
        }
    }
}

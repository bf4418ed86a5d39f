//! DNS, TCP, TLS and clock checks.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use http::{Request, Response, header};
use http_body_util::Full;
use hyper::body::Incoming;
use piko_agent::checkup::ShownTls;
use piko_net::tls::{ClientTls, ClientTlsConfig};
use piko_wire::headers;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;
use x509_parser::prelude::{ASN1Time, FromDer as _, X509Certificate};

use super::report::Report;
use crate::commands::client::transport;

/// Timeout of each check.
pub(super) const TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum clock skew. Token times and HTTP dates only have a resolution of one second.
pub(super) const MAX_SKEW: Duration = Duration::from_secs(30);
/// Certificates with fewer days left get a warning.
const EXPIRY_WARNING_DAYS: i64 = 14;

/// The local address at which a port bound to `bound` is reachable.
pub(super) fn local_addr_of(bound: SocketAddr) -> SocketAddr {
    // A socket bound to `[::]` also accepts IPv4.
    let ip = if bound.ip().is_unspecified() { Ipv4Addr::LOCALHOST.into() } else { bound.ip() };
    SocketAddr::new(ip, bound.port())
}

/// Resolves a name. On failure, reports the problem and returns no addresses.
pub(super) async fn addresses(report: &mut Report, host: &str, port: u16) -> Vec<SocketAddr> {
    let name = format!("dns {host}");
    match timeout(TIMEOUT, lookup_host((host, port))).await {
        Ok(Ok(found)) => {
            let found: Vec<_> = found.collect();
            let shown: Vec<_> = found.iter().map(|addr| addr.ip().to_string()).collect();
            match found.is_empty() {
                true => report.problem(
                    &name,
                    "the name has no address".to_owned(),
                    "check the DNS zone and /etc/hosts",
                ),
                false => report.good(&name, shown.join(", ")),
            }
            found
        }
        Ok(Err(e)) => {
            report.problem(
                &name,
                format!("cannot resolve: {e}"),
                "check the spelling, and try `getent hosts NAME` on this machine",
            );
            Vec::new()
        }
        Err(_) => {
            report.problem(
                &name,
                format!("no response within {TIMEOUT:?}"),
                "check the name servers in /etc/resolv.conf",
            );
            Vec::new()
        }
    }
}

/// Returns the addresses that accept a TCP connection. A refusal is harmless if another address connects, since clients
/// fall back immediately: `localhost` has two addresses, and a node may listen on only one.
pub(super) async fn connects(report: &mut Report, addresses: &[SocketAddr], hint: &str) -> Vec<SocketAddr> {
    let mut open = Vec::new();
    let mut refused = Vec::new();
    for addr in addresses {
        let start = std::time::Instant::now();
        let name = format!("tcp {addr}");
        match timeout(TIMEOUT, TcpStream::connect(addr)).await {
            Ok(Ok(_)) => {
                report.good(&name, format!("connected in {:.1} ms", start.elapsed().as_secs_f64() * 1e3));
                open.push(*addr);
            }
            Ok(Err(e)) => refused.push((name, e.to_string())),
            Err(_) => {
                let message = format!("no response within {TIMEOUT:?}: packets are being dropped");
                report.problem(&name, message, "open the port in any firewalls in between");
            }
        }
    }
    for (name, message) in refused {
        match open.is_empty() {
            true => report.problem(&name, message, hint),
            false => report.skip(&name, format!("not needed, another address connects: {message}")),
        }
    }
    open
}

/// Reports a server's TLS version, ALPN protocol and certificate validity.
pub(super) fn certificates(report: &mut Report, name: &str, shown: &ShownTls) {
    let version = shown.version.as_deref().unwrap_or("an unknown version");
    let alpn = shown.alpn.as_deref().map_or_else(|| "none".to_owned(), str::to_owned);
    report
        .good(&format!("tls {name}"), format!("{version}, ALPN {alpn}, {} certificates", shown.chain.len()));
    for (i, der) in shown.chain.iter().enumerate() {
        let label = format!("certificate {name}");
        let Ok((_, certificate)) = X509Certificate::from_der(der) else {
            report.problem(
                &label,
                format!("certificate {i} of the chain cannot be parsed"),
                "check the server's certificate file",
            );
            continue;
        };
        let until = certificate.validity().not_after;
        let now = ASN1Time::now();
        let days = (until.timestamp() - now.timestamp()) / (24 * 3600);
        let message =
            format!("{}, issued by {}, valid until {until}", certificate.subject(), certificate.issuer());
        if !certificate.validity().is_valid() {
            report.problem(
                &label,
                format!("not valid now: {message}"),
                "renew it, or correct this machine's clock",
            );
        } else if days < EXPIRY_WARNING_DAYS {
            report.warn(&label, format!("{days} days left: {message}"), "renew it");
        } else {
            report.good(&label, message);
        }
    }
}

/// Sends a GET request and returns the response, whatever its status.
pub(super) async fn get(url: &str, tls: &ClientTlsConfig) -> Result<Response<Incoming>, String> {
    send(Request::get(url).body(Full::default()).map_err(|e| e.to_string())?, tls, TIMEOUT).await
}

/// Sends a request and waits for the response head.
pub(super) async fn send(
    request: Request<Full<Bytes>>,
    tls: &ClientTlsConfig,
    limit: Duration,
) -> Result<Response<Incoming>, String> {
    let tls = ClientTls::load(tls).map_err(|e| e.to_string())?;
    match timeout(limit, transport::send(request, tls)).await {
        Ok(response) => response.map_err(|e| {
            let cause = std::error::Error::source(&e).map(ToString::to_string);
            cause.unwrap_or_else(|| e.to_string())
        }),
        Err(_) => Err(format!("no response within {limit:?}")),
    }
}

/// The error code of a response generated by a node, or `None` if something else responded.
pub(super) fn code<B>(response: &Response<B>) -> Option<&str> {
    response.headers().get(headers::ERROR)?.to_str().ok()
}

/// Compares the local clock with a response's `Date` header.
pub(super) fn clock<B>(report: &mut Report, server: &str, response: &Response<B>) {
    let date = response.headers().get(header::DATE).and_then(|date| date.to_str().ok());
    let Some(theirs) = date.and_then(|date| httpdate::parse_http_date(date).ok()) else {
        return report.skip("clock", format!("{server} sent no Date header"));
    };
    let ours = SystemTime::now();
    let name = format!("clock against {server}");
    let (off, direction) = match ours.duration_since(theirs) {
        Ok(ahead) => (ahead, "ahead of"),
        Err(e) => (e.duration(), "behind"),
    };
    match off > MAX_SKEW {
        true => report.problem(
            &name,
            format!(
                "this machine is {} s {direction} it: tokens and certificates are validated against the wrong time",
                off.as_secs()
            ),
            "synchronize both clocks with NTP (`timedatectl`, chrony)",
        ),
        false => report.good(&name, format!("within {} s", MAX_SKEW.as_secs())),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    /// Runs the clock check against a response with this date.
    fn check_clock(date: Option<SystemTime>) -> (bool, String) {
        let mut response = Response::builder();
        if let Some(date) = date {
            response = response.header(header::DATE, httpdate::fmt_http_date(date));
        }
        let mut report = Report::default();
        clock(&mut report, "node", &response.body(()).unwrap());
        (report.is_healthy(), report.render())
    }

    #[test]
    fn clock_skew_is_a_problem_in_both_directions() {
        let now = SystemTime::now();
        let hour = Duration::from_secs(3600);
        assert!(check_clock(Some(now)).0 && check_clock(Some(now + Duration::from_secs(5))).0);
        for (date, message) in [(now + hour, "s behind it"), (now - hour, "s ahead of it")] {
            let (healthy, output) = check_clock(Some(date));
            assert!(!healthy && output.contains(message) && output.contains("NTP"), "{output}");
        }
        assert!(check_clock(None).1.contains("skipped"), "the Date header is optional");
    }

    /// `localhost` also resolves to `::1`, where nodes do not listen by default.
    #[tokio::test]
    async fn an_address_that_refuses_is_a_problem_if_no_other_connects() {
        let node = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let dead = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let mut report = Report::default();
        let alive = node.local_addr().unwrap();
        assert_eq!(connects(&mut report, &[dead, alive], "").await, [alive]);
        assert!(report.is_healthy(), "{}", report.render());
        assert!(connects(&mut report, &[dead], "").await.is_empty() && !report.is_healthy());
    }

    #[test]
    fn warns_before_certificate_expiry() {
        let shown = |days: i64| {
            let mut params = rcgen::CertificateParams::new(vec!["node.example.com".to_owned()]).unwrap();
            let day = Duration::from_secs(24 * 3600);
            params.not_before = (SystemTime::now() - 90 * day).into();
            let until = SystemTime::now() + Duration::from_secs(60);
            params.not_after = if days < 0 { until - day } else { until + day * days as u32 }.into();
            let key = rcgen::KeyPair::generate().unwrap();
            let der = params.self_signed(&key).unwrap().der().to_vec();
            let mut report = Report::default();
            let shown = ShownTls { version: None, alpn: Some("h2".to_owned()), chain: vec![der] };
            certificates(&mut report, "node", &shown);
            (report.is_healthy(), report.render())
        };
        assert!(shown(60).0 && shown(60).1.contains("ALPN h2") && !shown(60).1.contains("WARNING"));
        assert!(shown(5).0 && shown(5).1.contains("5 days left"));
        assert!(!shown(-1).0 && shown(-1).1.contains("not valid now"));
    }
}

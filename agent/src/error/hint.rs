//! What may help who cannot connect: behind a library's words, which say what happened but not what to do.

use std::error::Error;
use std::io;

use http::StatusCode;
use tokio_rustls::rustls::{self, CertificateError};

/// For an error that has one of these among its causes. Empty where nothing is known to help.
pub fn advice(error: &(dyn Error + 'static)) -> &'static str {
    let mut cause = Some(error);
    while let Some(error) = cause {
        let of_io = |error| [for_certificate(error), for_connect(error)];
        let of_io = error.downcast_ref::<io::Error>().map(innermost).map(of_io).unwrap_or_default();
        let for_http = error.downcast_ref::<hyper::Error>().map(for_http);
        if let Some(advice) = of_io.into_iter().chain(for_http).find(|advice| !advice.is_empty()) {
            return advice;
        }
        cause = error.source();
    }
    ""
}

/// Libraries wrap such errors in others of their kind.
fn innermost(mut error: &io::Error) -> &io::Error {
    while let Some(inner) = error.get_ref().and_then(|inner| inner.downcast_ref::<io::Error>()) {
        error = inner;
    }
    error
}

/// For an error below HTTP.
pub(crate) fn for_connect(error: &io::Error) -> &'static str {
    match tls(error) {
        Some(rustls::Error::InvalidMessage(_)) => " (the port speaks no TLS: write http://)",
        Some(rustls::Error::AlertReceived(_)) => {
            " (the port refuses this TLS; does it want a certificate? connect.tls.cert, connect.tls.key)"
        }
        Some(_) => "",
        None => match error.kind() {
            io::ErrorKind::ConnectionRefused => {
                " (nobody listens there: is the node running, is the port right?)"
            }
            io::ErrorKind::TimedOut | io::ErrorKind::HostUnreachable | io::ErrorKind::NetworkUnreachable => {
                " (no way there from this machine: a firewall, or another network)"
            }
            io::ErrorKind::ConnectionReset | io::ErrorKind::UnexpectedEof => {
                " (it hung up: does the port speak TLS, and is it the right one?)"
            }
            // The kind of a failed lookup has no name yet.
            _ if error.to_string().contains("lookup address") => " (no such name: is it spelt right?)",
            _ => "",
        },
    }
}

/// For a certificate.
pub(crate) fn for_certificate(error: &io::Error) -> &'static str {
    match tls(error) {
        Some(rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
            " (nobody we trust signed it: name its CA with connect.tls.root-cas)"
        }
        Some(rustls::Error::InvalidCertificate(
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
        )) => " (it is for another name: use that in the URL, or connect.tls.server-name)",
        Some(rustls::Error::InvalidCertificate(
            CertificateError::Expired | CertificateError::ExpiredContext { .. },
        )) => " (renew it on the node, or put this machine's clock right)",
        _ => "",
    }
}

/// For what is no HTTP, or no answer.
pub(crate) fn for_http(error: &hyper::Error) -> &'static str {
    if error.is_parse() {
        " (what answers speaks no HTTP: if it speaks TLS, write https://)"
    } else if error.is_incomplete_message() {
        " (it hung up without an answer: if it speaks TLS, write https://)"
    } else {
        ""
    }
}

/// The same where TLS was spoken. A server that misses a certificate of ours hangs up only after the handshake (TLS 1.3,
/// RFC 8446, section 4.4.2.4), and its alert may be lost with the connection.
pub(crate) fn for_https(error: &hyper::Error) -> &'static str {
    if error.is_parse() {
        " (what answers speaks no HTTP: is the port right?)"
    } else {
        " (it hung up: does it want a certificate? connect.tls.cert, connect.tls.key)"
    }
}

/// For an answer that is no tunnel, or to a forwarder no connection.
pub(crate) fn for_refusal(status: StatusCode, message: &str, by_node: bool, forwards: bool) -> &'static str {
    let has = |text: &str| message.contains(text);
    match status.as_u16() {
        404 | 421 if forwards && (by_node || has("page not found")) => {
            " (that port takes no clients; they connect to the proxy port, 8000 if nobody changed it)"
        }
        400 if has("missing endpoint") => {
            " (that port is for clients; agents connect to the upstream port, 8001 if nobody changed it)"
        }
        401 if has("missing authorization") => {
            " (the node wants a token: connect.token-file; `piko token new` makes one)"
        }
        401 if has("expired") => " (make a new one: `piko token new`)",
        401 if has("invalid token") => " (`piko token verify` says what is wrong with it)",
        404 if by_node || has("page not found") => {
            " (that port takes no agents; they connect to the upstream port, 8001 if nobody changed it)"
        }
        421 => " (that is an admin port; agents connect to the upstream port, 8001 if nobody changed it)",
        _ if !by_node && forwards && !status.is_server_error() => {
            " (a plugin of the node said so, or something in between)"
        }
        _ if !by_node && !status.is_server_error() => {
            " (no node said so: is something else at this address, or in between?)"
        }
        _ => "",
    }
}

/// Is this about a certificate, the server's or ours?
pub(crate) fn is_certificate(error: &io::Error) -> bool {
    use rustls::Error as Tls;
    matches!(
        tls(error),
        Some(
            Tls::InvalidCertificate(_)
                | Tls::NoCertificatesPresented
                | Tls::UnsupportedNameType
                // This is how a server says that it does not accept our certificate, or misses one.
                | Tls::AlertReceived(_)
        )
    )
}

fn tls(error: &io::Error) -> Option<&rustls::Error> {
    error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_may_help_is_said() {
        let tls = |error: rustls::Error| io::Error::new(io::ErrorKind::InvalidData, error);
        let wrong_scheme = rustls::Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType);
        assert!(for_connect(&tls(wrong_scheme)).contains("write http://"));
        assert!(for_connect(&io::ErrorKind::ConnectionRefused.into()).contains("nobody listens"));
        let unknown = rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer);
        assert!(for_certificate(&tls(unknown)).contains("root-cas"));
        let refused = |status, message, by_node| for_refusal(status, message, by_node, false);
        assert!(refused(StatusCode::BAD_REQUEST, "missing endpoint id", true).contains("8001"));
        assert!(refused(StatusCode::UNAUTHORIZED, "missing authorization", true).contains("token-file"));
        assert_eq!(refused(StatusCode::SERVICE_UNAVAILABLE, "draining", true), "");
        assert!(refused(StatusCode::OK, "", false).contains("something else"));
        // `piko forward` was sent to the port that it had tried.
        let by_plugin = for_refusal(StatusCode::UNAUTHORIZED, "unauthorized", false, true);
        assert!(by_plugin.contains("a plugin of the node"), "{by_plugin}");
        let message = for_refusal(StatusCode::NOT_FOUND, "not found", true, true);
        assert!(message.contains("proxy port, 8000") && !message.contains("8001"), "{message}");
    }
}

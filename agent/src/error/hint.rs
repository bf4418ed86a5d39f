//! Hints appended to connection errors, since library messages say what failed but not how to fix it.

use std::error::Error;
use std::io;

use http::StatusCode;
use tokio_rustls::rustls::{self, AlertDescription, CertificateError};

/// The start of a refusal's message if the node has named another URL for agents. That URL follows.
pub(super) const AGENT_URL_PREFIX: &str = "that address is for clients; use --connect.url ";

/// Returns a hint for an error or one of its sources, or an empty string if none is known.
pub fn advice(error: &(dyn Error + 'static)) -> &'static str {
    let mut cause = Some(error);
    while let Some(error) = cause {
        let hint = own_hint(error);
        if !hint.is_empty() {
            return hint;
        }
        cause = error.source();
    }
    ""
}

/// Returns the hint for an error itself, regardless of its sources.
fn own_hint(error: &(dyn Error + 'static)) -> &'static str {
    if let Some(error) = error.downcast_ref::<io::Error>() {
        let error = innermost(error);
        let hint = for_certificate(error);
        return if hint.is_empty() { for_connect(error) } else { hint };
    }
    error.downcast_ref::<hyper::Error>().map(for_http).unwrap_or_default()
}

/// Unwraps nested I/O errors.
fn innermost(mut error: &io::Error) -> &io::Error {
    while let Some(inner) = error.get_ref().and_then(|inner| inner.downcast_ref::<io::Error>()) {
        error = inner;
    }
    error
}

/// Returns the hint for a TCP or TLS error.
pub(crate) fn for_connect(error: &io::Error) -> &'static str {
    match tls(error) {
        Some(rustls::Error::InvalidMessage(_)) => " (the port does not speak TLS: use http://)",
        Some(rustls::Error::AlertReceived(
            AlertDescription::AccessDenied | AlertDescription::UnrecognisedName,
        )) => {
            " (the node has no certificate for this name yet: check the name, and `piko status certificates` on the node)"
        }
        Some(rustls::Error::AlertReceived(_)) => for_client_certificate(error).unwrap_or(
            " (TLS handshake rejected: if a client certificate is required, set connect.tls.cert and connect.tls.key)",
        ),
        Some(_) => "",
        None => match error.kind() {
            io::ErrorKind::ConnectionRefused => " (check that the node is running and the port is correct)",
            io::ErrorKind::TimedOut | io::ErrorKind::HostUnreachable | io::ErrorKind::NetworkUnreachable => {
                " (unreachable from this machine: check firewalls and routing)"
            }
            io::ErrorKind::ConnectionReset | io::ErrorKind::UnexpectedEof => {
                " (connection closed: check the port and whether it uses TLS)"
            }
            // A failed lookup has no stable `ErrorKind`.
            _ if error.to_string().contains("lookup address") => " (host not found: check the spelling)",
            _ => "",
        },
    }
}

/// Returns the hint for a certificate error.
pub(crate) fn for_certificate(error: &io::Error) -> &'static str {
    match tls(error) {
        Some(rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
            " (untrusted issuer: add its CA with connect.tls.root-cas)"
        }
        Some(rustls::Error::InvalidCertificate(
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
        )) => " (name mismatch: use the certificate's name in the URL, or set connect.tls.server-name)",
        Some(rustls::Error::InvalidCertificate(
            CertificateError::Expired | CertificateError::ExpiredContext { .. },
        )) => " (renew it on the node, or correct this machine's clock)",
        _ if is_not_valid_yet(error) => " (check this machine's clock)",
        _ => for_client_certificate(error).unwrap_or_default(),
    }
}

/// Returns the hint for an alert with which a server refuses the certificate that it was sent (RFC 8446, section 6.2).
fn for_client_certificate(error: &io::Error) -> Option<&'static str> {
    let rustls::Error::AlertReceived(alert) = tls(error)? else { return None };
    Some(match alert {
        AlertDescription::UnsupportedCertificate => {
            " (connect.tls.cert was refused: reissue it with the extended key usage clientAuth)"
        }
        AlertDescription::UnknownCA => {
            " (connect.tls.cert was refused: its CA is not in the port's client_cas)"
        }
        AlertDescription::CertificateExpired => {
            " (connect.tls.cert was refused: it has expired, or is not valid yet)"
        }
        AlertDescription::BadCertificate
        | AlertDescription::CertificateUnknown
        | AlertDescription::DecryptError => {
            " (connect.tls.cert is missing or was refused: the node's log has the cause)"
        }
        _ => return None,
    })
}

/// Returns the hint for a missing or non-HTTP response on a plaintext connection.
pub(crate) fn for_http(error: &hyper::Error) -> &'static str {
    if error.is_parse() {
        " (the response is not HTTP: if the port uses TLS, use https://)"
    } else if error.is_incomplete_message() {
        " (connection closed without a response: if the port uses TLS, use https://)"
    } else {
        ""
    }
}

/// Returns the hint for a missing or non-HTTP response over TLS. In TLS 1.3 a server that requires a client certificate
/// closes only after the handshake (RFC 8446, section 4.4.2.4), and its alert may be lost with the connection.
pub(crate) fn for_https(error: &hyper::Error) -> &'static str {
    let mut causes = std::iter::successors(error.source(), |&cause| cause.source());
    if let Some(hint) = causes.find_map(|cause| for_client_certificate(innermost(cause.downcast_ref()?))) {
        hint
    } else if error.is_parse() {
        " (the response is not HTTP: check the port)"
    } else {
        " (connection closed: if a client certificate is required, set connect.tls.cert and connect.tls.key)"
    }
}

/// Returns the hint for a handshake response other than 101. The arguments are the fields of `DialError::Refused`.
pub(crate) fn for_refusal(
    status: StatusCode,
    code: Option<&str>,
    message: &str,
    by_node: bool,
    forwards: bool,
) -> &'static str {
    let code = code.unwrap_or_default();
    // Admin ports and Piko in Go send the standard response of Go's HTTP server, which has no code.
    let is_wrong_port = by_node || message == "404 page not found";
    match status.as_u16() {
        301 | 302 | 307 | 308 => {
            " (redirected: if the port redirects to HTTPS, use https:// and the TLS port)"
        }
        // The upstream port's message says where clients connect.
        404 if forwards && code == "not_found" => "",
        404 | 421 if forwards && is_wrong_port => {
            " (that port does not accept clients; use the proxy port, 8000 by default, or the URL that the agent prints)"
        }
        426 if by_node => {
            " (a load balancer or reverse proxy on the way has dropped the Upgrade header; make it pass WebSockets on. \
             NGINX needs `proxy_http_version 1.1;`, `proxy_set_header Upgrade $http_upgrade;` and \
             `proxy_set_header Connection upgrade;`)"
        }
        400 if message.contains(AGENT_URL_PREFIX) => "",
        400 | 502 if !forwards && is_about_endpoint(code) => {
            " (that address is for clients; agents connect to the upstream port, 8001 by default, or to proxy.agent_host, \
             which is agents.DOMAIN after `piko init`)"
        }
        400 if forwards && code == "invalid_endpoint" => " (nodes up to 0.3.0 do not support destinations)",
        400 if code == "invalid_destination" => {
            " (name one with --to HOST:PORT, or use `piko forward proxy`)"
        }
        401 if forwards && code == "missing_authorization" => {
            " (set --connect.token-file; if you did, the node verifies no tokens: give this endpoint an access.any_of as in \
             \"Private access\" in docs/guides/tcp.md, or open a public port with the agent's --remote-port auto)"
        }
        401 if forwards && code == "unauthenticated" => {
            " (send the endpoint's password in PIKO_CONNECT_HEADERS, as in \"Private access\" in docs/guides/tcp.md)"
        }
        401 if code == "missing_authorization" => {
            " (the node requires a token: set --connect.token-file; to create one, see `piko token new -h`)"
        }
        401 if !forwards && code == "unknown_tenant" => {
            " (the node has tenants: set --connect.tenant-id to one that exists and has not been deleted, and check that \
             the address is the one for agents)"
        }
        401 if code == "revoked_token" => {
            " (create a new one; see `piko token new -h`. A block refuses those too, until it is lifted)"
        }
        401 if code == "expired_token" => " (create a new one; see `piko token new -h`)",
        401 if code == "invalid_token" => " (to check it, see `piko token verify -h`)",
        404 if is_wrong_port => " (that port does not accept agents; use the upstream port, 8001 by default)",
        421 => " (that is an admin port; agents connect to the upstream port, 8001 by default)",
        _ if !by_node && forwards && !status.is_server_error() => {
            " (rejected by a plugin on the node, or by an intermediary)"
        }
        // A TLS port responds like this to plain HTTP.
        400 if !by_node => {
            " (if the port uses TLS, use https://; otherwise check the address and any intermediary)"
        }
        _ if !by_node && !status.is_server_error() => {
            " (the response is not from a Piko node: check that the address is the one for agents and not an endpoint's \
             public URL, and check any intermediary)"
        }
        _ => "",
    }
}

/// Whether only a proxy port, or an agent behind one, responds with this code.
fn is_about_endpoint(code: &str) -> bool {
    matches!(
        code,
        "missing_endpoint" | "endpoint_unknown" | "no_upstream" | "endpoint_not_http" | "service_refused"
    )
}

/// Whether the error concerns the server or client certificate.
pub(crate) fn is_certificate(error: &io::Error) -> bool {
    use rustls::Error as Tls;
    matches!(
        tls(error),
        Some(
            Tls::InvalidCertificate(_)
                | Tls::NoCertificatesPresented
                | Tls::UnsupportedNameType
                // A server sends an alert when the client certificate is missing or rejected.
                | Tls::AlertReceived(_)
        )
    )
}

/// Whether the server's certificate becomes valid only after the time on this machine's clock.
pub(crate) fn is_not_valid_yet(error: &io::Error) -> bool {
    matches!(
        tls(error),
        Some(rustls::Error::InvalidCertificate(
            CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. }
        ))
    )
}

/// Returns the TLS error that an I/O error wraps, if any.
fn tls(error: &io::Error) -> Option<&rustls::Error> {
    error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hints_match_the_error() {
        let tls = |error: rustls::Error| io::Error::new(io::ErrorKind::InvalidData, error);
        let wrong_scheme = rustls::Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType);
        assert!(for_connect(&tls(wrong_scheme)).contains("use http://"));
        assert!(for_connect(&io::ErrorKind::ConnectionRefused.into()).contains("the node is running"));
        let unknown = rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer);
        assert!(for_certificate(&tls(unknown)).contains("root-cas"));
        let refused = |status, code, by_node| for_refusal(status, Some(code), "", by_node, false);
        assert!(refused(StatusCode::BAD_REQUEST, "missing_endpoint", true).contains("8001"));
        assert!(
            refused(StatusCode::UNAUTHORIZED, "missing_authorization", true).contains("--connect.token-file")
        );
        assert_eq!(refused(StatusCode::SERVICE_UNAVAILABLE, "draining", true), "");
        assert!(refused(StatusCode::UNAUTHORIZED, "unknown_tenant", true).contains("--connect.tenant-id"));
        assert!(refused(StatusCode::BAD_REQUEST, "", false).contains("use https://"));
        assert!(refused(StatusCode::OK, "", false).contains("not from a Piko node"));
        // A forwarder must not be pointed at the upstream port.
        let by_plugin = for_refusal(StatusCode::UNAUTHORIZED, None, "unauthorized", false, true);
        assert!(by_plugin.contains("a plugin on the node"), "{by_plugin}");
        let message = for_refusal(StatusCode::NOT_FOUND, None, "404 page not found", false, true);
        assert!(message.contains("proxy port, 8000") && !message.contains("8001"), "{message}");
    }
}

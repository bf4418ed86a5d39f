//! Facts about a client's TLS handshake, extracted once per connection.

use piko_net::{Conn, Io};
use piko_plugin_host::{Certificate, TlsInfo};
use sha2::{Digest as _, Sha256};
use x509_parser::extensions::GeneralName;

/// Returns the facts about the connection's handshake, or `None` without TLS. Only a verified certificate is described.
pub(super) fn of(conn: &Conn) -> Option<TlsInfo> {
    let Io::Tls(stream) = conn.io() else { return None };
    let session = stream.get_ref().1;
    let chain = session.peer_certificates().unwrap_or_default();
    let certificate = match chain.first() {
        Some(leaf) if conn.is_client_verified() => describe(leaf),
        _ => None,
    };
    Some(TlsInfo {
        sni: session.server_name().map(str::to_owned),
        certificate,
        chain: chain.iter().map(|der| der.to_vec()).collect(),
    })
}

fn describe(der: &[u8]) -> Option<Certificate> {
    let (_, parsed) = x509_parser::parse_x509_certificate(der).ok()?;
    let mut certificate = Certificate {
        subject: parsed.subject().to_string(),
        issuer: parsed.issuer().to_string(),
        dns_names: Vec::new(),
        emails: Vec::new(),
        uris: Vec::new(),
        fingerprint: hex::encode(Sha256::digest(der)),
        der: der.to_vec(),
    };
    for name in parsed.subject_alternative_name().ok()?.iter().flat_map(|names| &names.value.general_names) {
        match *name {
            GeneralName::DNSName(name) => certificate.dns_names.push(name.into()),
            GeneralName::RFC822Name(email) => certificate.emails.push(email.into()),
            GeneralName::URI(uri) => certificate.uris.push(uri.into()),
            _ => {}
        }
    }
    Some(certificate)
}

//! TLS with a self-signed, per-process certificate.
//!
//! It provides confidentiality and integrity but no authentication. Callers must then verify that the peer knows a
//! secret, with a proof bound to the connection (`export_keying_material`, RFC 5705).

use std::sync::Arc;

use piko_net::tls::{AnyCertificate, provider};
use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256};
use tokio_rustls::rustls::client::Resumption;
use tokio_rustls::rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
use tokio_rustls::rustls::version::TLS13;
use tokio_rustls::rustls::{self, ClientConfig, ServerConfig};

/// The certificate's subject name, which is never verified.
const NAME: &str = "piko";

/// Client and server configuration. Cheap to clone.
#[derive(Debug, Clone)]
pub(super) struct Ephemeral {
    /// Accepts any certificate. The handshake that follows authenticates the peer.
    pub(super) client: Arc<ClientConfig>,
    /// Presents this process's certificate and does not request one from the client.
    pub(super) server: Arc<ServerConfig>,
}

impl Ephemeral {
    /// Generates a certificate. Only TLS 1.3 is enabled, because its exporter is always unique to the connection.
    ///
    /// # Errors
    /// Returns an error if the system's random number generator fails.
    pub(super) fn generate() -> Result<Ephemeral, rustls::Error> {
        let pair = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
            .and_then(|key| Ok((CertificateParams::new([NAME.to_owned()])?.self_signed(&key)?, key)));
        let (cert, key) = pair.map_err(|e| rustls::Error::General(format!("generate a certificate: {e}")))?;
        let key = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(key.serialize_der()));
        let mut server = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])?
            .with_no_client_auth()
            .with_single_cert(vec![cert.der().clone()], key)?;
        // Links are long-lived, so session resumption gains nothing.
        server.send_tls13_tickets = 0;
        let mut client = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(AnyCertificate(provider())))
            .with_no_client_auth();
        client.resumption = Resumption::disabled();
        client.enable_sni = false;
        Ok(Ephemeral { client: Arc::new(client), server: Arc::new(server) })
    }
}

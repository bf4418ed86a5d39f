//! Client-side TLS.

use std::path::PathBuf;
use std::sync::Arc;

use piko_units::Invalid;
use rustls::client::WantsClientCert;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::ServerName;
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, ConfigBuilder, RootCertStore};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::files::{TlsError, certified_key, reject_empty_paths};
use super::provider;
use super::verifier::{SkipVerify, TrustedRoots};

/// TLS for outbound connections.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ClientTlsConfig {
    /// PEM file of certificates to trust instead of the system's: CAs, or the server's own certificate.
    pub root_cas: Option<PathBuf>,
    /// PEM file with a client certificate, for servers that require one.
    pub cert: Option<PathBuf>,
    /// PEM file with the client certificate's private key.
    pub key: Option<PathBuf>,
    /// The name that the server's certificate must match. If empty, the host being connected to.
    pub server_name: String,
    /// Accept any server certificate. For testing only: anyone on the network path can read and modify the traffic.
    pub insecure_skip_verify: bool,
}

impl ClientTlsConfig {
    /// Validates the settings without opening any file. `key` is the path of this section in the configuration.
    pub fn validate(&self, key: &str) -> Result<(), Invalid> {
        reject_empty_paths(key, [("root_cas", &self.root_cas), ("cert", &self.cert), ("key", &self.key)])?;
        if self.cert.is_some() != self.key.is_some() {
            return Err(Invalid::new(key, "cert and key go together"));
        }
        if !self.server_name.is_empty() && ServerName::try_from(self.server_name.as_str()).is_err() {
            let message = format!("{:?} is not a valid host name", self.server_name);
            return Err(Invalid::new(format!("{key}.server_name"), message));
        }
        if self.insecure_skip_verify && self.root_cas.is_some() {
            let message = "root_cas and insecure_skip_verify contradict each other; set only one";
            return Err(Invalid::new(format!("{key}.insecure_skip_verify"), message));
        }
        Ok(())
    }

    /// The files that this configuration refers to.
    pub(super) fn files(&self) -> impl Iterator<Item = &PathBuf> {
        self.root_cas.iter().chain(&self.cert).chain(&self.key)
    }
}

/// A loaded client TLS configuration, which is cheap to clone.
#[derive(Debug, Clone)]
pub struct ClientTls {
    /// The rustls configuration.
    pub config: Arc<ClientConfig>,
    /// The server name to use instead of the host.
    pub server_name: Option<ServerName<'static>>,
}

impl ClientTls {
    /// Loads the files.
    ///
    /// # Errors
    /// If a file is missing or is not PEM, or the key does not match the certificate.
    pub fn load(config: &ClientTlsConfig) -> Result<ClientTls, TlsError> {
        // `validate` has already rejected an invalid name.
        let server_name = ServerName::try_from(config.server_name.clone()).ok();
        let builder =
            builder(config, || TrustedRoots::load(config.root_cas.as_deref(), server_name.clone()))?;
        let client = match config.cert.as_deref().zip(config.key.as_deref()) {
            Some((cert, key)) => {
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(certified_key(cert, key)?)))
            }
            None => builder.with_no_client_auth(),
        };
        Ok(ClientTls { config: Arc::new(client), server_name })
    }

    /// Loads the configuration for an outbound proxy. It trusts the system roots and `root_cas`, and sends no client
    /// certificate.
    ///
    /// # Errors
    /// If a file is missing or is not PEM.
    pub(super) fn for_proxy(config: &ClientTlsConfig) -> Result<ClientTls, TlsError> {
        let roots = || Ok(TrustedRoots::load(config.root_cas.as_deref(), None)?.with_system_roots());
        let builder = builder(config, roots)?;
        Ok(ClientTls { config: Arc::new(builder.with_no_client_auth()), server_name: None })
    }

    /// Builds a configuration without roots, for a client that needs one but only uses plain HTTP. It reads no files.
    ///
    /// # Errors
    /// This never fails in practice, since the protocol versions are rustls's defaults.
    pub fn untrusting() -> Result<ClientTls, TlsError> {
        let builder =
            ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions()?;
        let config = builder.with_root_certificates(RootCertStore::empty()).with_no_client_auth();
        Ok(ClientTls { config: Arc::new(config), server_name: None })
    }
}

/// Starts a configuration with its server verifier. `roots` is not called with `insecure_skip_verify`.
fn builder(
    config: &ClientTlsConfig,
    roots: impl FnOnce() -> Result<TrustedRoots, TlsError>,
) -> Result<ConfigBuilder<ClientConfig, WantsClientCert>, TlsError> {
    let verifier: Arc<dyn ServerCertVerifier> =
        if config.insecure_skip_verify { Arc::new(SkipVerify) } else { Arc::new(roots()?) };
    let builder = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions()?;
    Ok(builder.dangerous().with_custom_certificate_verifier(verifier))
}

//! TLS to a server.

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

use super::files::{TlsError, certified_key, provider, refuse_unnamed};
use super::verifier::{SkipVerify, TrustedRoots};

/// TLS to a server.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ClientTlsConfig {
    /// PEM file of certificates to trust instead of the system's: CAs, or the server's own certificate.
    pub root_cas: Option<PathBuf>,
    /// PEM file of our own certificate, for servers that ask for one.
    pub cert: Option<PathBuf>,
    /// PEM file of its key.
    pub key: Option<PathBuf>,
    /// The name the server's certificate has to be for. Empty: the host that is connected to.
    pub server_name: String,
    /// Take any certificate. Whoever is on the way can then read and change everything: for tests only.
    pub insecure_skip_verify: bool,
}

impl ClientTlsConfig {
    /// Checks what can be checked without opening a file. `key`: where this stands in the file.
    pub fn validate(&self, key: &str) -> Result<(), Invalid> {
        refuse_unnamed(key, [("root_cas", &self.root_cas), ("cert", &self.cert), ("key", &self.key)])?;
        if self.cert.is_some() != self.key.is_some() {
            return Err(Invalid::new(key, "cert and key go together"));
        }
        if !self.server_name.is_empty() && ServerName::try_from(self.server_name.as_str()).is_err() {
            let message = format!("{:?} is no host name", self.server_name);
            return Err(Invalid::new(format!("{key}.server_name"), message));
        }
        if self.insecure_skip_verify && self.root_cas.is_some() {
            let message = "root_cas and insecure_skip_verify contradict each other; give one of them";
            return Err(Invalid::new(format!("{key}.insecure_skip_verify"), message));
        }
        Ok(())
    }

    /// What is read of it.
    pub(super) fn files(&self) -> impl Iterator<Item = &PathBuf> {
        self.root_cas.iter().chain(&self.cert).chain(&self.key)
    }
}

/// TLS to servers, ready to use. Cheap to clone.
#[derive(Debug, Clone)]
pub struct ClientTls {
    /// For a connector.
    pub config: Arc<ClientConfig>,
    /// The name to ask for instead of the host's.
    pub server_name: Option<ServerName<'static>>,
}

impl ClientTls {
    /// Reads the files.
    ///
    /// # Errors
    /// If one is missing, is no PEM, or certificate and key do not fit.
    pub fn load(config: &ClientTlsConfig) -> Result<ClientTls, TlsError> {
        // `validate` has refused an invalid name.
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

    /// For a proxy on the way: it has to be known to the system or to `root_cas`, and gets no certificate of ours.
    ///
    /// # Errors
    /// If a file is missing or is no PEM.
    pub(super) fn for_proxy(config: &ClientTlsConfig) -> Result<ClientTls, TlsError> {
        let roots = || Ok(TrustedRoots::load(config.root_cas.as_deref(), None)?.with_system_roots());
        let builder = builder(config, roots)?;
        Ok(ClientTls { config: Arc::new(builder.with_no_client_auth()), server_name: None })
    }

    /// Trusts nobody: for a client which speaks only plain HTTP but is built for both. Reads nothing.
    ///
    /// # Errors
    /// None that can happen: the protocol versions are the library's own.
    pub fn untrusting() -> Result<ClientTls, TlsError> {
        let builder =
            ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions()?;
        let config = builder.with_root_certificates(RootCertStore::empty()).with_no_client_auth();
        Ok(ClientTls { config: Arc::new(config), server_name: None })
    }
}

fn builder(
    config: &ClientTlsConfig,
    roots: impl FnOnce() -> Result<TrustedRoots, TlsError>,
) -> Result<ConfigBuilder<ClientConfig, WantsClientCert>, TlsError> {
    let verifier: Arc<dyn ServerCertVerifier> =
        if config.insecure_skip_verify { Arc::new(SkipVerify) } else { Arc::new(roots()?) };
    let builder = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions()?;
    Ok(builder.dangerous().with_custom_certificate_verifier(verifier))
}

//! The part of applying `proxy.certificates` and `proxy.acme` that can fail, done before anything changes.

use std::path::PathBuf;
use std::sync::Arc;

use piko_net::tls::{LoadedCertFiles, ServerTls};

use super::authority::Authority;
use super::orders::Orders;
use super::seal::{Sealer, Sealers};
use super::store::Store;
use crate::cluster::trust::ClusterKey;
use crate::config::ProxyConfig;
use crate::runtime::data_dir::DataDir;

/// What certificates depend on, and only a restart changes.
pub(crate) struct CertificateSource {
    pub(super) tls: Option<ServerTls>,
    pub(super) sealers: Sealers,
    /// `proxy.tls.cert` and its key.
    default_files: Option<(PathBuf, PathBuf)>,
    data_dir: Option<DataDir>,
    has_redirect_port: bool,
}

/// A configuration whose files have been read.
#[derive(Default)]
pub(crate) struct PreparedCertificates {
    /// Whether it cannot be applied: it turns TLS on or off, or needs a `data_dir` that the node did not start with.
    pub(super) needs_restart: bool,
    pub(super) files: Option<LoadedCertFiles>,
    pub(super) authority: Option<Authority>,
    /// The contents of `data_dir`, if ACME is about to start.
    pub(super) stored: Option<(Store, Arc<Orders>)>,
}

impl CertificateSource {
    /// `keys` are those of the current and the previous cluster secret.
    pub(crate) fn new(
        config: &ProxyConfig,
        tls: Option<ServerTls>,
        data_dir: Option<DataDir>,
        keys: [Option<&ClusterKey>; 2],
    ) -> CertificateSource {
        let accepted = keys[0].and_then(ClusterKey::accepted).map(Sealer::new);
        let [current, previous] = keys.map(|key| key.map(Sealer::new));
        CertificateSource {
            tls,
            sealers: Sealers { current, accepted, previous },
            default_files: config.tls.cert.clone().zip(config.tls.key.clone()),
            data_dir,
            has_redirect_port: config.redirect_bind_addr.is_some(),
        }
    }

    /// Prepares the start. The port has already read its files. An error message starts with its configuration key.
    pub(crate) fn load(&self, config: &ProxyConfig) -> Result<PreparedCertificates, String> {
        let is_running = false;
        self.load_acme(config, is_running)
    }

    pub(super) fn reload(
        &self,
        config: &ProxyConfig,
        has_acme: bool,
    ) -> Result<PreparedCertificates, String> {
        let listed = config.certificates.iter().map(|files| (files.cert.clone(), files.key.clone()));
        let paths = Vec::from_iter(self.default_files.clone().into_iter().chain(listed));
        let wants_acme = config.acme.is_enabled();
        if self.tls.is_none() || (paths.is_empty() && !wants_acme) || (wants_acme && self.data_dir.is_none())
        {
            return Ok(PreparedCertificates { needs_restart: true, ..PreparedCertificates::default() });
        }
        let key = if config.certificates.is_empty() { "proxy.tls" } else { "proxy.certificates" };
        let files = LoadedCertFiles::load(paths).map_err(|error| format!("{key}: {error}"))?;
        Ok(PreparedCertificates { files: Some(files), ..self.load_acme(config, has_acme)? })
    }

    fn load_acme(&self, config: &ProxyConfig, is_running: bool) -> Result<PreparedCertificates, String> {
        let mut prepared = PreparedCertificates::default();
        if config.acme.is_enabled() {
            let data_dir = self.data_dir.as_ref().ok_or("proxy.acme.email: needs data_dir")?;
            prepared.authority = Some(Authority::new(&config.acme, self.has_redirect_port)?);
            if !is_running {
                let store = Store::load(data_dir, self.sealers.clone()).map_err(|error| error.to_string())?;
                prepared.stored = Some((store, Orders::load(data_dir, self.sealers.clone())));
            }
        }
        Ok(prepared)
    }
}

//! Client-side TLS that picks up renewed certificates and roots at run time.

use parking_lot::Mutex;
use tracing::{info, warn};

use super::client::{ClientTls, ClientTlsConfig};
use super::files::TlsError;
use super::reload::FileWatcher;

type Load = fn(&ClientTlsConfig) -> Result<ClientTls, TlsError>;

/// A [`ClientTls`] that is reloaded when its files change.
#[derive(Debug)]
pub struct LiveClientTls {
    config: ClientTlsConfig,
    load: Load,
    /// The change detector, and the last valid configuration.
    read: Mutex<(FileWatcher, ClientTls)>,
}

impl LiveClientTls {
    /// Loads the files.
    ///
    /// # Errors
    /// If a file is missing or is not PEM, or the key does not match the certificate.
    pub fn load(config: &ClientTlsConfig) -> Result<LiveClientTls, TlsError> {
        LiveClientTls::load_with(ClientTls::load, config)
    }

    /// Loads the configuration for an outbound proxy. It trusts the system roots and `root_cas`, and sends no client
    /// certificate.
    ///
    /// # Errors
    /// If a file is missing or is not PEM.
    pub fn for_proxy(config: &ClientTlsConfig) -> Result<LiveClientTls, TlsError> {
        LiveClientTls::load_with(ClientTls::for_proxy, config)
    }

    fn load_with(load: Load, config: &ClientTlsConfig) -> Result<LiveClientTls, TlsError> {
        let watcher = FileWatcher::new(config.files());
        let read = Mutex::new((watcher, load(config)?));
        Ok(LiveClientTls { config: config.clone(), load, read })
    }

    /// The configuration for a new connection, reloaded if the files changed. Invalid files are logged and ignored.
    pub fn current(&self) -> ClientTls {
        let (watcher, tls) = &mut *self.read.lock();
        match watcher.reload_if_changed(|| (self.load)(&self.config)) {
            None => {}
            Some(Ok(renewed)) => {
                *tls = renewed;
                info!("client TLS certificates renewed");
            }
            Some(Err(error)) => warn!(%error, "renewed certificates are invalid; keeping the previous ones"),
        }
        tls.clone()
    }
}

/// Wraps a fixed configuration, which is never reloaded.
impl From<ClientTls> for LiveClientTls {
    fn from(tls: ClientTls) -> LiveClientTls {
        LiveClientTls {
            config: ClientTlsConfig::default(),
            load: ClientTls::load,
            read: Mutex::new((FileWatcher::default(), tls)),
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::tls::reload::rewrite;

    #[test]
    fn renewed_files_are_read_for_the_next_connection() {
        let dir = tempfile::tempdir().unwrap();
        let [cert, key] = ["cert", "key"].map(|file| dir.path().join(file));
        let config = ClientTlsConfig {
            cert: Some(cert.clone()),
            key: Some(key.clone()),
            ..ClientTlsConfig::default()
        };
        let write = |cert_text: &str, key_text: &str| {
            rewrite(&cert, cert_text);
            rewrite(&key, key_text);
        };
        let renew = || {
            let pair = rcgen::generate_simple_self_signed(["client".to_owned()]).unwrap();
            write(&pair.cert.pem(), &pair.signing_key.serialize_pem());
        };
        renew();
        let tls = LiveClientTls::load(&config).unwrap();
        let first = tls.current().config;
        assert!(Arc::ptr_eq(&first, &tls.current().config), "nothing has changed");
        renew();
        let second = tls.current().config;
        assert!(!Arc::ptr_eq(&first, &second));
        write("half a fi", "le");
        assert!(Arc::ptr_eq(&second, &tls.current().config), "invalid files are ignored");
        renew();
        assert!(!Arc::ptr_eq(&second, &tls.current().config));
    }

    #[test]
    fn a_proxy_is_verified_with_renewed_roots() {
        let dir = tempfile::tempdir().unwrap();
        let roots = dir.path().join("roots");
        let renew = || {
            let root = rcgen::generate_simple_self_signed(["proxy".to_owned()]).unwrap();
            std::fs::write(&roots, root.cert.pem()).unwrap();
        };
        renew();
        let config = ClientTlsConfig { root_cas: Some(roots.clone()), ..ClientTlsConfig::default() };
        let tls = LiveClientTls::for_proxy(&config).unwrap();
        let first = tls.current().config;
        std::fs::remove_file(&roots).unwrap();
        assert!(Arc::ptr_eq(&first, &tls.current().config), "a missing file is ignored");
        renew();
        assert!(!Arc::ptr_eq(&first, &tls.current().config));
    }
}

//! TLS to servers by files that are renewed while we run: short-lived certificates, and roots.

use parking_lot::Mutex;
use tracing::{info, warn};

use super::client::{ClientTls, ClientTlsConfig};
use super::files::TlsError;
use super::reload::Renewal;

/// How the files are read.
type Load = fn(&ClientTlsConfig) -> Result<ClientTls, TlsError>;

/// TLS to servers, as its files are now.
#[derive(Debug)]
pub struct LiveClientTls {
    config: ClientTlsConfig,
    load: Load,
    /// The files, and what was in them.
    read: Mutex<(Renewal, ClientTls)>,
}

impl LiveClientTls {
    /// Reads the files for the first time.
    ///
    /// # Errors
    /// As [`ClientTls::load`].
    pub fn load(config: &ClientTlsConfig) -> Result<LiveClientTls, TlsError> {
        LiveClientTls::load_by(ClientTls::load, config)
    }

    /// For a proxy on the way: it has to be known to the system or to `root_cas`, and gets no certificate of ours.
    ///
    /// # Errors
    /// If a file is missing or is no PEM.
    pub fn for_proxy(config: &ClientTlsConfig) -> Result<LiveClientTls, TlsError> {
        LiveClientTls::load_by(ClientTls::for_proxy, config)
    }

    fn load_by(load: Load, config: &ClientTlsConfig) -> Result<LiveClientTls, TlsError> {
        let renewal = Renewal::begin(config.files());
        let read = Mutex::new((renewal, load(config)?));
        Ok(LiveClientTls { config: config.clone(), load, read })
    }

    /// As the files are now, for one connection. What is wrong with renewed ones is logged, and the old ones stay.
    pub fn current(&self) -> ClientTls {
        let (renewal, tls) = &mut *self.read.lock();
        match renewal.renew(|| (self.load)(&self.config)) {
            None => {}
            Some(Ok(renewed)) => {
                *tls = renewed;
                info!("certificates for connections to servers renewed");
            }
            Some(Err(error)) => warn!(%error, "renewed certificates refused, the old ones stay"),
        }
        tls.clone()
    }
}

/// For one that has no files: it stays as it is.
impl From<ClientTls> for LiveClientTls {
    fn from(tls: ClientTls) -> LiveClientTls {
        LiveClientTls {
            config: ClientTlsConfig::default(),
            load: ClientTls::load,
            read: Mutex::new((Renewal::default(), tls)),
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
        assert!(Arc::ptr_eq(&second, &tls.current().config), "what cannot be read changes nothing");
        renew();
        assert!(!Arc::ptr_eq(&second, &tls.current().config));
    }

    #[test]
    fn a_proxy_is_known_by_renewed_roots() {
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
        assert!(Arc::ptr_eq(&first, &tls.current().config), "what cannot be read changes nothing");
        renew();
        assert!(!Arc::ptr_eq(&first, &tls.current().config));
    }
}

//! Pending `http-01` and `tls-alpn-01` challenges, of this node's orders and of other nodes'.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use piko_net::tls::{ServerTls, provider};
use rcgen::{CertificateParams, CustomExtension, KeyPair, PKCS_ECDSA_P256_SHA256};
use sha2::{Digest as _, Sha256};
use tokio_rustls::rustls::pki_types::PrivatePkcs8KeyDer;
use tokio_rustls::rustls::sign::CertifiedKey;

use super::record::now;

/// How long a challenge is served, in seconds. Longer than a validation may take.
const LIFETIME: i64 = 300;
/// Bounds what other nodes can add.
const MAX_CHALLENGES: usize = 10_000;

pub(super) struct Challenges {
    tls: ServerTls,
    /// The key authorization (RFC 8555, section 8.1) and its expiry, by name.
    pending: Mutex<HashMap<String, (String, i64)>>,
}

impl Challenges {
    pub(super) fn new(tls: ServerTls) -> Challenges {
        Challenges { tls, pending: Mutex::default() }
    }

    /// Serves a key authorization over both HTTP and TLS.
    pub(super) fn insert(&self, name: &str, key_authorization: &str) -> Result<(), String> {
        let mut pending = self.pending.lock();
        match pending.get(name) {
            Some((current, _)) if current == key_authorization => {}
            None if pending.len() >= MAX_CHALLENGES => return Err("too many pending challenges".into()),
            _ => self.tls.set_challenge(name, Some(Arc::new(certificate(name, key_authorization)?))),
        }
        pending.insert(name.to_owned(), (key_authorization.to_owned(), now() + LIFETIME));
        Ok(())
    }

    /// The body for `/.well-known/acme-challenge/TOKEN` on the host `name`.
    pub(super) fn http_response(&self, name: &str, token: &str) -> Option<String> {
        let pending = self.pending.lock();
        let (key_authorization, _) = pending.get(name)?;
        (key_authorization.split_once('.')?.0 == token).then(|| key_authorization.clone())
    }

    pub(super) fn remove_expired(&self) {
        let now = now();
        self.pending.lock().retain(|name, (_, expires)| {
            if *expires <= now {
                self.tls.set_challenge(name, None);
            }
            *expires > now
        });
    }
}

/// The self-signed certificate of RFC 8737, section 3.
fn certificate(name: &str, key_authorization: &str) -> Result<CertifiedKey, String> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(|error| error.to_string())?;
    let mut params = CertificateParams::new([name.to_owned()]).map_err(|error| error.to_string())?;
    params.custom_extensions.push(CustomExtension::new_acme_identifier(&Sha256::digest(key_authorization)));
    let certificate = params.self_signed(&key).map_err(|error| error.to_string())?;
    let signer =
        provider().key_provider.load_private_key(PrivatePkcs8KeyDer::from(key.serialize_der()).into());
    // `CertifiedKey::from_der` would reject the critical extension.
    Ok(CertifiedKey::new(vec![certificate.der().clone()], signer.map_err(|error| error.to_string())?))
}

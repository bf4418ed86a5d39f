//! Authentication by TLS client certificate, against the CAs of one endpoint.
//!
//! The handshake has only proved that the client holds the certificate's key. The chain is verified here, for each
//! request, so a long connection or a resumed session does not outlive the certificate or a change of CAs.

use std::collections::HashMap;
use std::time::SystemTime;

use parking_lot::Mutex;
use piko_net::tls::ClientCas;
use piko_units::unix_time;
use ring::digest::{Context, SHA256, digest};
use tracing::debug;
use wildmatch::WildMatch;
use x509_parser::extensions::GeneralName;

use crate::auth::request::{AuthRequest, AuthResult, Identity};
use crate::config::ClientCertConfig;
use crate::matcher::claims::{is_ambiguous_address, is_for_domain};

/// Maximum cached chains. The cache is cleared when it is full, which costs each client one verification.
const MAX_CACHED: usize = 16_384;
/// How long a result is reused, in seconds.
const CACHE_TTL: i64 = 60;

/// The `client_cert` method.
pub(crate) struct ClientCert {
    cas: ClientCas,
    names: Vec<WildMatch>,
    /// The recent verdicts, by the SHA-256 hash of the chain.
    cache: Mutex<HashMap<[u8; 32], Cached>>,
}

struct Cached {
    verdict: Verdict,
    /// The Unix time at which the verdict expires, in seconds.
    expires: i64,
}

#[derive(Clone)]
enum Verdict {
    Allowed { user: String, email: Option<String> },
    NameNotAllowed,
    Untrusted,
}

impl ClientCert {
    pub(crate) fn load(config: &ClientCertConfig) -> Result<ClientCert, String> {
        Ok(ClientCert {
            cas: ClientCas::load(&config.ca_file).map_err(|error| error.to_string())?,
            names: config.names.iter().map(|name| WildMatch::new(name)).collect(),
            cache: Mutex::default(),
        })
    }

    pub(crate) fn check(&self, request: &AuthRequest<'_>) -> AuthResult {
        if request.certificates.is_empty() {
            return AuthResult::Unauthenticated(None);
        }
        match self.cached_verdict(request.certificates) {
            Verdict::Allowed { user, email } => {
                AuthResult::Allowed(Identity { user: Some(user), email, ..Identity::default() })
            }
            Verdict::NameNotAllowed => AuthResult::Forbidden,
            Verdict::Untrusted => AuthResult::Unauthenticated(None),
        }
    }

    /// Whether these CAs trust a chain that `earlier` allowed at the time `at`. The chain is verified again only if the
    /// CAs differ.
    pub(crate) fn still_trusts(&self, earlier: &ClientCert, chain: &[Vec<u8>], at: SystemTime) -> bool {
        std::ptr::eq(self, earlier)
            || self.cas.has_same_certificates(&earlier.cas)
            || self.cas.verify_at(chain, at).is_ok()
    }

    fn cached_verdict(&self, chain: &[Vec<u8>]) -> Verdict {
        let mut hash = Context::new(&SHA256);
        for der in chain {
            hash.update(&der.len().to_le_bytes());
            hash.update(der);
        }
        let Some(&key) = hash.finish().as_ref().first_chunk() else { return Verdict::Untrusted };
        let now = unix_time().as_secs().cast_signed();
        if let Some(cached) = self.cache.lock().get(&key).filter(|cached| now < cached.expires) {
            return cached.verdict.clone();
        }

        let verdict = self.verify(chain).unwrap_or(Verdict::Untrusted);
        // The result may change when any of the certificates becomes valid or expires.
        let changes = chain.iter().filter_map(|der| validity(der)).flatten().filter(|time| *time > now);
        let expires = changes.fold(now + CACHE_TTL, i64::min);
        let mut cache = self.cache.lock();
        if cache.len() >= MAX_CACHED {
            cache.clear();
        }
        cache.insert(key, Cached { verdict: verdict.clone(), expires });
        verdict
    }

    /// Verifies a chain, and reads the client's names from its leaf. Returns `None` if it is untrusted or malformed.
    fn verify(&self, chain: &[Vec<u8>]) -> Option<Verdict> {
        self.cas.verify(chain).inspect_err(|error| debug!(%error, "client certificate rejected")).ok()?;
        let (_, leaf) = x509_parser::parse_x509_certificate(chain.first()?).ok()?;
        let mut names: Vec<&str> =
            leaf.subject().iter_common_name().filter_map(|name| name.as_str().ok()).collect();
        let mut email = None;
        let alt_names = leaf.subject_alternative_name().ok()?;
        for name in alt_names.iter().flat_map(|names| &names.value.general_names) {
            match *name {
                GeneralName::DNSName(name) | GeneralName::URI(name) => names.push(name),
                GeneralName::RFC822Name(address) if !is_ambiguous_address(address) => {
                    names.push(address);
                    email = email.or(Some(address));
                }
                _ => {}
            }
        }
        names.retain(|name| is_printable(name));

        // Without configured names, any certificate from the CAs is allowed.
        let is_listed = |name: &&str| self.names.iter().any(|pattern| accepts(pattern, name));
        if !self.names.is_empty() && !names.iter().any(is_listed) {
            return Some(Verdict::NameNotAllowed);
        }
        let user = match names.first() {
            Some(name) => (*name).to_owned(),
            None => hex::encode(digest(&SHA256, chain.first()?)),
        };
        Some(Verdict::Allowed { user, email: email.filter(|email| is_printable(email)).map(str::to_owned) })
    }
}

/// Whether a pattern allows a name. The check for an ambiguous address covers every kind of name, because a common name
/// may be an email address too.
fn accepts(pattern: &WildMatch, name: &str) -> bool {
    pattern.matches(name) && !(is_for_domain(pattern) && is_ambiguous_address(name))
}

/// Whether the name can be a header value.
fn is_printable(name: &str) -> bool {
    !name.is_empty() && !name.contains(char::is_control)
}

/// The first second in which the certificate is valid, and the first in which it has expired.
fn validity(der: &[u8]) -> Option<[i64; 2]> {
    let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
    let validity = certificate.validity();
    Some([validity.not_before.timestamp(), validity.not_after.timestamp() + 1])
}

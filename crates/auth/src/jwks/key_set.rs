//! JSON Web Key Set parsing (RFC 7517).

use std::collections::BTreeSet;
use std::sync::Arc;

use jsonwebtoken::jwk::{AlgorithmParameters, EllipticCurve, Jwk, KeyAlgorithm, KeyOperations, PublicKeyUse};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, DecodingKeyKind};
use sha2::{Digest as _, Sha256};

use crate::signature::{raw_bytes, rsa_bits, rsa_components};

/// Minimum RSA key size in bits (RFC 7518, sections 3.3 and 3.5).
pub(crate) const MIN_RSA_BITS: usize = 2048;

/// Minimum RSA key size with `allow_weak_keys`. Go, and so Piko in Go, refuses smaller keys too.
pub(crate) const MIN_WEAK_RSA_BITS: usize = 1024;

/// A public key, and the algorithms it may be used with (RFC 8725, section 3.1).
pub(crate) struct JwksKey {
    pub(crate) key: Arc<DecodingKey>,
    /// See [`key_hash`].
    pub(crate) hash: u64,
    kid: Option<String>,
    algorithms: Vec<Algorithm>,
}

/// The usable keys of a set. Several may share a `kid` (RFC 7517, section 4.5).
pub(crate) struct Keys(pub(crate) Vec<Arc<JwksKey>>);

impl Keys {
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether it has the key with this [`key_hash`].
    pub(crate) fn contains(&self, hash: u64) -> bool {
        self.0.iter().any(|key| key.hash == hash)
    }

    /// Whether it has every key of `other`.
    pub(crate) fn contains_all(&self, other: &Keys) -> bool {
        other.0.iter().all(|key| self.contains(key.hash))
    }

    /// A digest of the keys and their names, whatever their order. Nodes of different versions compare it.
    pub(crate) fn digest(&self) -> [u8; 32] {
        let each = self.0.iter().map(|key| {
            let hash = Sha256::new().chain_update(key.kid.as_deref().unwrap_or_default()).chain_update([0]);
            match key.key.kind() {
                DecodingKeyKind::RsaModulusExponent { n, e } => {
                    hash.chain_update(n).chain_update(e).finalize()
                }
                DecodingKeyKind::SecretOrDer(bytes) => hash.chain_update(bytes).finalize(),
            }
        });
        BTreeSet::from_iter(each).into_iter().fold(Sha256::new(), Sha256::chain_update).finalize().into()
    }

    /// The keys named `kid`, or else those without a name. A token without a `kid` may use any key.
    pub(crate) fn find(&self, kid: Option<&str>) -> Option<Vec<Arc<JwksKey>>> {
        let named = |name: Option<&str>| {
            let keys: Vec<_> = self.0.iter().filter(|key| key.kid.as_deref() == name).cloned().collect();
            (!keys.is_empty()).then_some(keys)
        };
        if kid.is_none() { Some(self.0.clone()) } else { named(kid).or_else(|| named(None)) }
    }
}

/// The reason a key set was rejected.
#[derive(Debug, thiserror::Error)]
pub enum KeySetError {
    /// The input is something else, such as a login page.
    #[error("not a key set: {0}")]
    Json(#[from] serde_json::Error),
    /// No key is usable. An accidentally emptied set must not replace valid keys.
    #[error(
        "none of its {published} keys is usable; expected public keys: RSA of {MIN_RSA_BITS} bits or more, \
         P-256, P-384 or Ed25519"
    )]
    NoUsableKey {
        /// The number of keys in the set.
        published: usize,
    },
}

/// Parses a set and skips unusable keys, which may be meant for other consumers.
///
/// # Errors
/// If the input is not a key set or has no usable key.
pub(crate) fn parse(text: &[u8], min_rsa_bits: usize) -> Result<Keys, KeySetError> {
    #[derive(serde::Deserialize)]
    struct Set {
        keys: Vec<serde_json::Value>,
    }
    let set: Set = serde_json::from_slice(text)?;
    let published = set.keys.len();
    let keys = set.keys.into_iter().map(normalize).filter_map(|key| serde_json::from_value::<Jwk>(key).ok());
    let keys: Vec<_> = keys.filter_map(|jwk| JwksKey::new(&jwk, min_rsa_bits).map(Arc::new)).collect();
    if keys.is_empty() {
        return Err(KeySetError::NoUsableKey { published });
    }
    Ok(Keys(keys))
}

/// Converts key material from padded or standard base64, which some issuers publish, to base64url.
fn normalize(mut jwk: serde_json::Value) -> serde_json::Value {
    for member in ["n", "e", "x", "y"] {
        if let Some(serde_json::Value::String(text)) = jwk.get_mut(member) {
            *text = text.trim_end_matches('=').replace('+', "-").replace('/', "_");
        }
    }
    jwk
}

impl JwksKey {
    fn new(jwk: &Jwk, min_rsa_bits: usize) -> Option<JwksKey> {
        use Algorithm::{ES256, ES384, EdDSA, PS256, PS384, PS512, RS256, RS384, RS512};
        let operations = jwk.common.key_operations.as_ref();
        let verifies = operations.is_none_or(|operations| operations.contains(&KeyOperations::Verify));
        if !verifies || matches!(jwk.common.public_key_use, Some(PublicKeyUse::Encryption)) {
            return None;
        }
        let mut algorithms = match &jwk.algorithm {
            AlgorithmParameters::RSA(_) => vec![RS256, RS384, RS512, PS256, PS384, PS512],
            // Each curve has one algorithm: RFC 7518, section 3.4.
            AlgorithmParameters::EllipticCurve(params) => match params.curve {
                EllipticCurve::P256 => vec![ES256],
                EllipticCurve::P384 => vec![ES384],
                _ => return None,
            },
            AlgorithmParameters::OctetKeyPair(params) if params.curve == EllipticCurve::Ed25519 => {
                vec![EdDSA]
            }
            // Reject published secrets: anyone who can read the set could forge tokens.
            AlgorithmParameters::OctetKey(_) => return None,
            _ => return None,
        };
        if let Some(only) = jwk.common.key_algorithm {
            algorithms.retain(|algorithm| same_algorithm(only, *algorithm));
        }
        let key = Arc::new(DecodingKey::from_jwk(jwk).ok()?);
        let short = matches!(jwk.algorithm, AlgorithmParameters::RSA(_)) && rsa_bits(&key) < min_rsa_bits;
        let kid = jwk.common.key_id.clone().filter(|kid| !kid.is_empty());
        (!short && !algorithms.is_empty()).then_some(JwksKey { hash: key_hash(&key), key, kid, algorithms })
    }

    /// Whether the key may verify tokens signed with `algorithm`.
    pub(crate) fn supports(&self, algorithm: Algorithm) -> bool {
        self.algorithms.contains(&algorithm)
    }
}

/// Compares by name: jsonwebtoken has separate types for the `alg` of keys and tokens (RFC 7518, section 3.1).
fn same_algorithm(key: KeyAlgorithm, token: Algorithm) -> bool {
    key.to_string() == format!("{token:?}")
}

/// Identifies a key, whether it came from PEM or from a JWK.
pub(crate) fn key_hash(key: &DecodingKey) -> u64 {
    if key.family() == AlgorithmFamily::Ec {
        return hash(&compressed(raw_bytes(key)));
    }
    hash(rsa_components(key).map_or_else(|| raw_bytes(key), |(modulus, _)| modulus))
}

/// The first eight bytes of SHA-256. Nodes store the hashes of keys, so this must not change.
pub(super) fn hash(bytes: &[u8]) -> u64 {
    let mut prefix = [0; 8];
    prefix.copy_from_slice(&Sha256::digest(bytes)[..8]);
    u64::from_be_bytes(prefix)
}

/// A curve point in compressed form, whichever form it has (SEC 1, section 2.3.3).
fn compressed(point: &[u8]) -> Vec<u8> {
    match point {
        [4, coordinates @ ..] => {
            let (x, y) = coordinates.split_at(coordinates.len() / 2);
            let parity = y.last().map_or(0, |byte| byte & 1);
            [&[2 + parity], x].concat()
        }
        _ => point.to_vec(),
    }
}

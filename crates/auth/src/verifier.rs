//! Token verification: signature, validity period, audience and issuer.

use std::sync::Arc;
use std::time::Duration;

use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::{Algorithm, DecodingKey};
use piko_units::{Invalid, unix_time};

use super::cache::{TokenCache, Verified};
use super::claims::{Claims, ClaimsContext, Payload};
use super::config::{AuthConfig, KeyError};
use super::denied::Denied;
use super::jwks::Jwks;
use super::jwks::key_set::{
    JwksKey, KeySetError, Keys as KeySet, MIN_RSA_BITS, MIN_WEAK_RSA_BITS, key_hash, parse,
};
use super::jwks::source::parse_endpoint;
use super::signature::{is_unreadable_point, rsa_bits};
use super::token::{Header, Token, Validation, check_parties};

/// Tolerance for `nbf` unless `leeway` is set.
const DEFAULT_NBF_LEEWAY: Duration = Duration::from_secs(10);

/// Maximum keys tried per token. A forged token costs one signature check for each.
const MAX_CANDIDATES: usize = 4;

/// Maximum token length in bytes. Longer ones are rejected without parsing.
const MAX_TOKEN_LEN: usize = 16 << 10;

/// Minimum HMAC secret length in bytes: the output size of SHA-256 (RFC 7518, section 3.2). Shorter secrets can be
/// brute-forced offline from a single token.
pub(super) const MIN_SECRET_LEN: usize = 32;

/// The end of the error message about a key that `allow_weak_keys` would accept.
const WEAK_KEY_HINT: &str =
    "to accept existing tokens until they are replaced, set `allow_weak_keys: true` next to it";

/// Verifies the tokens of one port or tenant.
pub struct Verifier {
    pub(super) keys: Keys,
    /// The hashes of `keys`, unless they come from a published set.
    pub(super) key_hashes: Vec<u64>,
    pub(super) cache: TokenCache,
    pub(super) validation: Validation,
    disconnect_on_expiry: bool,
    pub(super) allow_all_endpoints: bool,
    forward_authorization: bool,
}

/// The detailed reason a token is invalid. `piko token verify` shows it, but clients never see it.
#[derive(Debug, thiserror::Error)]
pub enum VerifyError {
    /// The token is too long, lacks three dot-separated parts, or has an unusable header.
    #[error("is malformed")]
    Malformed,
    /// The configuration has no key for the token's algorithm.
    #[error("is signed with {0:?}, for which no key is configured")]
    NoKey(Algorithm),
    /// The token has no `kid`, and the set has too many keys to try.
    #[error("has no kid, and the set has more than {MAX_CANDIDATES} keys for its algorithm")]
    NoKid,
    /// The key for the token's `kid` is unavailable.
    #[error("is signed with a key (kid) that the set does not have: {0}")]
    Key(#[source] Denied),
    /// The key for the token's `kid` does not support the algorithm.
    #[error("is signed with {0:?}, which the key for its kid does not support")]
    AlgorithmMismatch(Algorithm),
    /// The signature, validity period, audience or issuer is invalid.
    #[error("{}", describe(.0))]
    Invalid(jsonwebtoken::errors::Error),
}

impl VerifyError {
    fn is_bad_signature(&self) -> bool {
        matches!(self, VerifyError::Invalid(e) if matches!(e.kind(), ErrorKind::InvalidSignature))
    }

    /// The error reported to the client.
    fn denied(&self) -> Denied {
        match self {
            VerifyError::Key(denied) => *denied,
            VerifyError::Invalid(e) if matches!(e.kind(), ErrorKind::ExpiredSignature) => Denied::Expired,
            _ => Denied::Invalid,
        }
    }
}

fn describe(error: &jsonwebtoken::errors::Error) -> String {
    match error.kind() {
        ErrorKind::ExpiredSignature => "has expired (exp)".into(),
        ErrorKind::ImmatureSignature => "is not valid yet (nbf)".into(),
        ErrorKind::InvalidSignature => "is not signed with this key".into(),
        ErrorKind::InvalidAudience => "is for another audience (aud)".into(),
        ErrorKind::InvalidIssuer => "is from another issuer (iss)".into(),
        ErrorKind::MissingRequiredClaim(claim) => format!("has no {claim}, which is required"),
        ErrorKind::Json(e) => format!("has malformed claims: {e}"),
        _ => format!("is invalid: {error}"),
    }
}

/// The source of verification keys.
pub(super) enum Keys {
    /// Inline keys from the configuration, at most one per type.
    Static { hmac: Option<Arc<DecodingKey>>, rsa: Option<Arc<DecodingKey>>, ecdsa: Option<Arc<DecodingKey>> },
    /// A key set published by the issuer.
    Jwks(Arc<Jwks>),
    /// A fixed key set.
    Set(KeySet),
}

impl AuthConfig {
    /// Validates the keys without opening files. `key` is this section's path in the configuration.
    pub fn validate(&self, key: &str) -> Result<(), Invalid> {
        self.jwks.tls.validate(&format!("{key}.jwks.tls"))?;
        Keys::inline(self).map(drop).map_err(|e| Invalid::new(format!("{key}.{}", e.key), e.to_string()))
    }

    fn min_rsa_bits(&self) -> usize {
        if self.allow_weak_keys { MIN_WEAK_RSA_BITS } else { MIN_RSA_BITS }
    }
}

impl Keys {
    fn new(config: &AuthConfig) -> Result<Option<Keys>, KeyError> {
        match Keys::inline(config)? {
            None if !config.jwks.endpoint.is_empty() => {
                Ok(Some(Keys::Jwks(Jwks::new(&config.jwks, config.min_rsa_bits())?)))
            }
            keys => Ok(keys),
        }
    }

    pub(super) fn hashes(&self) -> Vec<u64> {
        match self {
            Keys::Static { hmac, rsa, ecdsa } => {
                [hmac, rsa, ecdsa].into_iter().flatten().map(|key| key_hash(key)).collect()
            }
            Keys::Set(keys) => keys.0.iter().map(|key| key.hash).collect(),
            Keys::Jwks(_) => Vec::new(),
        }
    }

    /// Validates the whole configuration and returns the keys that it holds inline.
    pub(super) fn inline(config: &AuthConfig) -> Result<Option<Keys>, KeyError> {
        let secret = config.hmac_secret_key.expose();
        if !secret.is_empty() && secret.len() < MIN_SECRET_LEN && !config.allow_weak_keys {
            let message = format!(
                "has {} bytes, at least {MIN_SECRET_LEN} are needed; generate one with `openssl rand -base64 32`, \
                 or, {WEAK_KEY_HINT}",
                secret.len()
            );
            return Err(KeyError::new("hmac_secret_key", message));
        }
        // Only an empty secret is refused, and it means that none is configured.
        let hmac = DecodingKey::from_secret(secret.as_bytes()).ok().map(Arc::new);
        let rsa = rsa_key(config)?;
        let ecdsa = ecdsa_key(config)?;

        let any_static = hmac.is_some() || rsa.is_some() || ecdsa.is_some();
        if config.jwks.endpoint.is_empty() {
            return Ok(any_static.then_some(Keys::Static { hmac, rsa, ecdsa }));
        }
        if any_static {
            return Err(KeyError::new("jwks.endpoint", "cannot be set together with another key"));
        }
        if config.jwks.timeout.get().is_zero() {
            return Err(KeyError::new("jwks.timeout", "must be more than 0"));
        }
        parse_endpoint(&config.jwks.endpoint).map(|_| None)
    }
}

/// Parses `rsa_public_key`, if it is set, and checks its length.
fn rsa_key(config: &AuthConfig) -> Result<Option<Arc<DecodingKey>>, KeyError> {
    if config.rsa_public_key.is_empty() {
        return Ok(None);
    }
    let key = DecodingKey::from_rsa_pem(config.rsa_public_key.as_bytes())
        .map_err(|e| invalid_pem("rsa_public_key", &e))?;
    let bits = rsa_bits(&key);
    if bits < config.min_rsa_bits() {
        let mut message = format!("is a public key of {bits} bits, at least {MIN_RSA_BITS} are needed");
        if bits >= MIN_WEAK_RSA_BITS {
            message = format!("{message}; {WEAK_KEY_HINT}");
        }
        return Err(KeyError::new("rsa_public_key", message));
    }
    Ok(Some(Arc::new(key)))
}

/// Parses `ecdsa_public_key`, if it is set, and checks that this build can use it.
fn ecdsa_key(config: &AuthConfig) -> Result<Option<Arc<DecodingKey>>, KeyError> {
    if config.ecdsa_public_key.is_empty() {
        return Ok(None);
    }
    let key = DecodingKey::from_ec_pem(config.ecdsa_public_key.as_bytes())
        .map_err(|e| invalid_pem("ecdsa_public_key", &e))?;
    if is_unreadable_point(&key) {
        let message = "is a compressed point, which a build without AWS-LC cannot read; \
                       convert it with `openssl ec -pubin -conv_form uncompressed`";
        return Err(KeyError::new("ecdsa_public_key", message));
    }
    Ok(Some(Arc::new(key)))
}

fn invalid_pem(key: &'static str, error: &jsonwebtoken::errors::Error) -> KeyError {
    KeyError::new(key, format!("expected a PEM-encoded public key (-----BEGIN PUBLIC KEY-----): {error}"))
}

impl Verifier {
    /// Creates the verifier of a port or tenant. Returns `None` if no key is configured.
    ///
    /// # Errors
    /// If a key cannot be used.
    pub fn new(config: &AuthConfig) -> Result<Option<Verifier>, KeyError> {
        Ok(Keys::new(config)?.map(|keys| Verifier::with(keys, config)))
    }

    /// Creates a verifier from a key set in memory. The keys in `config` are ignored.
    ///
    /// # Errors
    /// If the input is not a key set or has no usable key.
    pub fn from_key_set(set: &[u8], config: &AuthConfig) -> Result<Verifier, KeySetError> {
        Ok(Verifier::with(Keys::Set(parse(set, config.min_rsa_bits())?), config))
    }

    fn with(keys: Keys, config: &AuthConfig) -> Verifier {
        Verifier {
            key_hashes: keys.hashes(),
            keys,
            cache: TokenCache::new(),
            validation: Validation {
                audience: config.audience.clone(),
                issuer: config.issuer.clone(),
                exp_leeway: config.leeway.map_or(Duration::ZERO, Duration::from),
                nbf_leeway: config.leeway.map_or(DEFAULT_NBF_LEEWAY, Duration::from),
            },
            disconnect_on_expiry: !config.disable_disconnect_on_expiry,
            allow_all_endpoints: config.allow_all_endpoints,
            forward_authorization: config.forward_authorization,
        }
    }

    /// The published key set, if the verifier uses one.
    pub fn key_set(&self) -> Option<Arc<Jwks>> {
        match &self.keys {
            Keys::Static { .. } | Keys::Set(_) => None,
            Keys::Jwks(jwks) => Some(jwks.clone()),
        }
    }

    /// Swaps the verifier's key set for a matching one in `known`, or else adds it to `known`.
    pub(super) fn reuse_key_sets(&mut self, known: &mut Vec<Arc<Jwks>>) {
        if let Keys::Jwks(jwks) = &mut self.keys {
            let shared = jwks.clone().reuse_from(known);
            if Arc::ptr_eq(&shared, jwks) {
                known.push(shared.clone());
            }
            *jwks = shared;
        }
    }

    /// Whether the token is forwarded to the service.
    pub(super) fn forwards_token(&self) -> bool {
        self.forward_authorization
    }

    /// Verifies a token. Waits briefly only if its key is unknown.
    pub async fn verify(&self, token: &str) -> Result<Claims, Denied> {
        self.check(token).await.map_err(|error| error.denied())
    }

    /// Verifies a token like [`Verifier::verify`], but returns a detailed error.
    ///
    /// # Errors
    /// If the token is invalid.
    pub async fn check(&self, token: &str) -> Result<Claims, VerifyError> {
        self.check_at(token, || unix_time().as_secs_f64()).await
    }

    /// Verifies a token as of `now`, which returns the Unix time in seconds and is called after any wait for keys.
    pub(super) async fn check_at(
        &self,
        token: &str,
        now: impl FnOnce() -> f64,
    ) -> Result<Claims, VerifyError> {
        if token.len() > MAX_TOKEN_LEN {
            return Err(VerifyError::Malformed);
        }
        let cached = self.cache.get(token);
        let verified = self.verify_signature(token, cached.as_ref()).await?;
        self.validation.check(verified.claims.json(), now()).map_err(VerifyError::Invalid)?;

        // A token enters the cache only once it has passed every check.
        let claims = verified.claims.clone();
        if cached.is_none_or(|cached| !Arc::ptr_eq(&cached, &verified)) {
            self.cache.insert(verified);
        }
        Ok(if self.disconnect_on_expiry { claims } else { claims.without_expiry() })
    }

    /// Checks the token's signature and parses its claims. Returns `cached` instead if the key that verified it is
    /// still one of the token's candidates.
    async fn verify_signature(
        &self,
        token: &str,
        cached: Option<&Arc<Verified>>,
    ) -> Result<Arc<Verified>, VerifyError> {
        let token = &Token::split(token).map_err(|_| VerifyError::Malformed)?;
        let header = match cached {
            Some(cached) => &cached.header,
            None => &match token.header::<Header>() {
                Ok(header) if header.crit.is_none() => header,
                _ => return Err(VerifyError::Malformed),
            },
        };
        let kid = header.kid.as_deref().filter(|kid| !kid.is_empty());

        // The key determines the allowed algorithms, never the token (RFC 8725, section 3.1).
        match &self.keys {
            Keys::Static { hmac, rsa, ecdsa } => {
                let key = match header.alg {
                    Algorithm::HS256 | Algorithm::HS384 | Algorithm::HS512 => hmac,
                    Algorithm::RS256 | Algorithm::RS384 | Algorithm::RS512 => rsa,
                    Algorithm::ES256 | Algorithm::ES384 => ecdsa,
                    _ => &None,
                };
                let key = key.as_ref().ok_or(VerifyError::NoKey(header.alg))?;
                match cached {
                    Some(cached) => Ok(cached.clone()),
                    None => self.decode(token, header, key),
                }
            }
            Keys::Jwks(jwks) => {
                let keys = jwks.keys(kid).await.map_err(VerifyError::Key)?;
                let decoded = self.decode_with_any(token, header, cached, &keys);
                // Without a `kid`, a rotated key shows only as a bad signature.
                if kid.is_none() && decoded.as_ref().is_err_and(VerifyError::is_bad_signature) {
                    jwks.renew();
                }
                decoded
            }
            Keys::Set(set) => {
                let keys = set.find(kid).ok_or(VerifyError::Key(Denied::Invalid))?;
                self.decode_with_any(token, header, cached, &keys)
            }
        }
    }

    /// Whether the key, issuer and audience of a token that was admitted earlier are still valid.
    pub(super) fn trusts(&self, claims: &Claims) -> bool {
        if check_parties(claims.json(), &self.validation.issuer, &self.validation.audience).is_err() {
            return false;
        }
        let Keys::Jwks(jwks) = &self.keys else { return self.key_hashes.contains(&claims.key_hash) };
        if jwks.has_key(claims.key_hash) {
            return true;
        }
        // An issuer routinely drops a key once its tokens have expired. That must not close the connections that
        // `disable_disconnect_on_expiry` keeps open.
        !self.disconnect_on_expiry
            && claims.key_set_id == jwks.id
            && self.validation.has_expired(claims.json(), unix_time().as_secs_f64())
    }

    /// Tries those of `keys` that support the token's algorithm, unless one of them has already verified `cached`.
    fn decode_with_any(
        &self,
        token: &Token<'_>,
        header: &Header,
        cached: Option<&Arc<Verified>>,
        keys: &[Arc<JwksKey>],
    ) -> Result<Arc<Verified>, VerifyError> {
        let candidates = keys.iter().filter(|key| key.supports(header.alg));
        if header.kid.is_none() && candidates.clone().count() > MAX_CANDIDATES {
            return Err(VerifyError::NoKid);
        }
        let candidates = candidates.take(MAX_CANDIDATES);
        if let Some(cached) = cached
            && candidates.clone().any(|key| cached.is_from(&key.key))
        {
            return Ok(cached.clone());
        }

        let mut last_error = VerifyError::AlgorithmMismatch(header.alg);
        for key in candidates {
            match self.decode(token, header, &key.key) {
                Err(error) if error.is_bad_signature() => last_error = error,
                decoded => return decoded,
            }
        }
        Err(last_error)
    }

    fn decode(
        &self,
        token: &Token<'_>,
        header: &Header,
        key: &Arc<DecodingKey>,
    ) -> Result<Arc<Verified>, VerifyError> {
        let payload: Payload = token.verify(header.alg, key).map_err(VerifyError::Invalid)?;
        let mut claims = payload.claims(ClaimsContext {
            token: Some(token.text),
            allow_all_endpoints: self.allow_all_endpoints,
            leeway: self.validation.exp_leeway,
        });
        claims.key_hash = key_hash(key);
        claims.key_set_id = self.key_set().map_or(0, |keys| keys.id);
        Ok(Arc::new(Verified {
            token: token.text.into(),
            header: header.clone(),
            key: Arc::downgrade(key),
            claims,
        }))
    }
}

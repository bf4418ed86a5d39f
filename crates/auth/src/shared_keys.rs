//! Keys that serve more than one port or tenant, however each of them spells the key.

use piko_units::file;

use crate::claims::Claims;
use crate::config::AuthConfig;
use crate::jwks::key_set::{MIN_WEAK_RSA_BITS, key_hash, parse};
use crate::jwks::location::Location;
use crate::jwks::source::MAX_SIZE;
use crate::verifier::{Keys, Verifier};

impl AuthConfig {
    /// Whether one key can sign tokens for both configurations: they have the same secret, public key or key set. This
    /// reads a key set in a file, but does not fetch one from a provider.
    pub fn shares_key_with(&self, other: &AuthConfig) -> bool {
        let location = Location::of(&self.jwks.endpoint);
        if location.is_some() && location == Location::of(&other.jwks.endpoint) {
            return true;
        }
        let own = self.key_hashes();
        other.key_hashes().iter().any(|hash| own.contains(hash))
    }

    /// The hashes of the keys in the configuration or in its file. Unusable keys are left out.
    fn key_hashes(&self) -> Vec<u64> {
        if let Some(Location::File(path)) = Location::of(&self.jwks.endpoint) {
            let text = file::read_text_limited(&path, MAX_SIZE as u64).unwrap_or_default();
            let Ok(set) = parse(text.as_bytes(), MIN_WEAK_RSA_BITS) else { return Vec::new() };
            return set.0.iter().map(|key| key.hash).collect();
        }
        let Ok(Some(keys)) = Keys::inline(self) else { return Vec::new() };
        keys.hashes()
    }
}

impl Verifier {
    /// The hashes of the verifier's present keys.
    pub(crate) fn hashes(&self) -> Vec<u64> {
        let Keys::Jwks(jwks) = &self.keys else { return self.key_hashes.clone() };
        jwks.last_keys().iter().flatten().map(|key| key.hash).collect()
    }

    /// The hashes of the verifier's present keys, and of those that have left its key set.
    pub(crate) fn hashes_ever(&self) -> Vec<u64> {
        let Keys::Jwks(jwks) = &self.keys else { return self.key_hashes.clone() };
        jwks.hashes_ever()
    }

    /// Whether this verifier has, or has had, the key with which `signer` has verified a token. It never waits for a
    /// key set.
    pub(crate) fn shares_key_of(&self, claims: &Claims, signer: &Verifier) -> bool {
        let Keys::Jwks(jwks) = &self.keys else { return self.key_hashes.contains(&claims.key_hash) };
        // Two copies of one set are refreshed at different times, so a new key may be in only one of them.
        if signer.key_set().is_some_and(|theirs| theirs.location() == jwks.location()) {
            return true;
        }
        match jwks.last_keys() {
            Some(_) => jwks.hashes_ever().contains(&claims.key_hash),
            // A set that has never been fetched may hold any public key.
            None => !signer.has_secret_of(claims),
        }
    }

    /// Whether the token is signed with this verifier's HMAC secret.
    fn has_secret_of(&self, claims: &Claims) -> bool {
        matches!(&self.keys, Keys::Static { hmac: Some(secret), .. } if key_hash(secret) == claims.key_hash)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD;
    use rcgen::{KeyPair, PublicKeyData as _};
    use serde_json::{Value, json};

    use super::*;
    use crate::sign::Signer;

    fn share(one: &Value, other: &Value) -> bool {
        let config = |auth: &Value| serde_json::from_value::<AuthConfig>(auth.clone()).unwrap();
        config(one).shares_key_with(&config(other))
    }

    fn jwks(endpoint: &str) -> Value {
        json!({ "jwks": { "endpoint": endpoint } })
    }

    #[test]
    fn secrets_are_shared_only_if_equal() {
        let secret = |letter: &str| json!({ "hmac_secret_key": letter.repeat(32) });
        assert!(share(&secret("a"), &secret("a")));
        assert!(!share(&secret("a"), &secret("b")));
        assert!(!share(&json!({}), &json!({})));
    }

    #[test]
    fn a_provider_is_the_same_under_any_spelling() {
        let provider = jwks("https://id.example.com/keys");
        assert!(share(&provider, &jwks("HTTPS://user:password@ID.example.com:443/a/../keys#b")));
        assert!(!share(&provider, &jwks("https://id.example.com/keys?realm=other")));
    }

    #[test]
    fn a_curve_point_is_the_same_when_compressed() {
        let hash = |point: &[u8]| key_hash(&jsonwebtoken::DecodingKey::from_ec_der(point));
        assert_eq!(hash(&[4, 10, 11, 12, 13]), hash(&[3, 10, 11]));
        assert_ne!(hash(&[4, 10, 11, 12, 13]), hash(&[2, 10, 11]));
    }

    #[test]
    fn a_public_key_is_the_same_in_pem_and_in_a_file() {
        let pair = KeyPair::generate().unwrap();
        let dir = tempfile::tempdir().unwrap();
        let set = Signer::from_text(&pair.serialize_pem()).unwrap().key_set().unwrap();
        std::fs::write(dir.path().join("keys.json"), set.to_string()).unwrap();
        let file = jwks(&format!("file://{}/keys.json", dir.path().display()));
        let pem = json!({ "ecdsa_public_key": pair.public_key_pem() });
        let body = STANDARD.encode(pair.subject_public_key_info());
        let unwrapped = format!("-----BEGIN PUBLIC KEY-----\n{body}\n-----END PUBLIC KEY-----");
        assert!(share(&pem, &file));
        assert!(share(&pem, &json!({ "ecdsa_public_key": unwrapped })));
        let other = json!({ "ecdsa_public_key": KeyPair::generate().unwrap().public_key_pem() });
        assert!(!share(&other, &file));
    }
}

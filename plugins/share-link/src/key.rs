//! The key that verifies links, and the signature of a JWT (RFC 7515).

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use hmac::{Hmac, KeyInit, Mac};
use piko_plugin_sdk::{Result, Value, crypto, serde_json};
use sha2::{Sha256, Sha384, Sha512};

/// The shortest secret, in bytes. This is the size of HS256's hash (RFC 7518, section 3.2), which `piko token new`
/// requires too.
const MIN_SECRET: usize = 32;

/// One algorithm for each type of public key. A key is usable if the node accepts it for one of them.
const KEY_TYPES: [&str; 4] = ["RS256", "ES256", "ES384", "EdDSA"];

/// The operator's key, whose type decides between an HMAC and a signature. If a token could decide that, anyone who
/// knows a public key could use it as a secret (RFC 8725, section 2.1).
pub(crate) enum Key {
    Secret(Vec<u8>),
    /// A public key in PEM.
    Public(Vec<u8>),
}

impl Key {
    pub(crate) fn parse(text: &str) -> Result<Key> {
        let text = text.trim();
        // Key material in another format may be public, so it must not become a secret.
        let is_json = serde_json::from_str::<Value>(text).is_ok_and(|json| json.is_object());
        if text.contains("-----BEGIN") || is_json {
            return Key::public(text);
        }
        if text.len() < MIN_SECRET {
            return Err(format!(
                "secrets.key: expected at least {MIN_SECRET} bytes; `piko token key FILE` generates a key"
            )
            .into());
        }
        Ok(Key::Secret(text.into()))
    }

    fn public(text: &str) -> Result<Key> {
        let is_usable = |algorithm: &&str| crypto::verify(algorithm, text.as_bytes(), b"", b"").is_ok();
        if !text.contains("-----BEGIN PUBLIC KEY-----") || !KEY_TYPES.iter().any(is_usable) {
            return Err(
                "secrets.key: expected a secret, or an RSA, P-256, P-384 or Ed25519 public key in PEM".into(),
            );
        }
        Ok(Key::Public(text.into()))
    }

    /// Returns the payload of a token that this key has signed.
    pub(crate) fn open(&self, token: &str) -> Option<Value> {
        let (signed, signature) = token.rsplit_once('.')?;
        let (header, payload) = signed.split_once('.')?;
        let header = decode_json(header)?;
        // `crit` lists extensions that a verifier must understand, and this one understands none (RFC 7515, section
        // 4.1.11).
        if header.get("crit").is_some() {
            return None;
        }
        let signature = BASE64_URL_SAFE_NO_PAD.decode(signature).ok()?;
        if !self.verifies(header["alg"].as_str()?, signed.as_bytes(), &signature) {
            return None;
        }
        decode_json(payload)
    }

    fn verifies(&self, algorithm: &str, data: &[u8], signature: &[u8]) -> bool {
        match (self, algorithm) {
            (Key::Secret(secret), "HS256") => is_authentic::<Hmac<Sha256>>(secret, data, signature),
            (Key::Secret(secret), "HS384") => is_authentic::<Hmac<Sha384>>(secret, data, signature),
            (Key::Secret(secret), "HS512") => is_authentic::<Hmac<Sha512>>(secret, data, signature),
            (Key::Secret(_), _) => false,
            // The node accepts only the algorithms of the key's type.
            (Key::Public(key), _) => crypto::verify(algorithm, key, data, signature) == Ok(true),
        }
    }
}

/// Checks an HMAC in constant time.
fn is_authentic<M: Mac + KeyInit>(secret: &[u8], data: &[u8], tag: &[u8]) -> bool {
    M::new_from_slice(secret).is_ok_and(|mac| mac.chain_update(data).verify_slice(tag).is_ok())
}

fn decode_json(part: &str) -> Option<Value> {
    serde_json::from_slice(&BASE64_URL_SAFE_NO_PAD.decode(part).ok()?).ok()
}

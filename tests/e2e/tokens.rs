//! HS256 tokens, signed independently of `piko token`.

use jsonwebtoken::{EncodingKey, Header};
use serde_json::{Value, json};

/// The key of the tests that need only one.
pub(crate) const KEY: &str = "0123456789abcdef0123456789abcdef";

pub(crate) fn sign_with(key: &str, claims: Value) -> String {
    jsonwebtoken::encode(&Header::default(), &claims, &EncodingKey::from_secret(key.as_bytes()).unwrap())
        .unwrap()
}

pub(crate) fn sign(claims: Value) -> String {
    sign_with(KEY, claims)
}

/// A token that permits these endpoints.
pub(crate) fn token_for(endpoints: &[&str]) -> String {
    sign(json!({ "piko": { "endpoints": endpoints } }))
}

/// The value of an `Authorization` header.
pub(crate) fn bearer(claims: Value) -> String {
    format!("Bearer {}", sign(claims))
}

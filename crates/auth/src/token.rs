//! JWT decoding (RFC 7515, section 7.1) and registered claim checks (RFC 7519, section 4.1).
//!
//! jsonwebtoken's decoder is not used because it refuses valid headers, such as one with a
//! numeric private parameter, and has a single leeway for `exp` and `nbf`.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::errors::{ErrorKind, Result};
use jsonwebtoken::{Algorithm, DecodingKey};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Map, Value};
use sha2::{Digest as _, Sha256};

/// A token split into its parts. Nothing is verified yet.
pub(super) struct Token<'a> {
    pub(super) text: &'a str,
    header: &'a str,
    payload: &'a str,
    signing_input: &'a str,
    signature: &'a str,
}

/// The header parameters that affect verification. Others are ignored (RFC 7515, section 4).
#[derive(Clone, Deserialize)]
pub(super) struct Header {
    pub(super) alg: Algorithm,
    pub(super) kid: Option<String>,
    /// No extension is supported, so a token that requires one is invalid (RFC 7515, section 4.1.11).
    pub(super) crit: Option<IgnoredAny>,
}

/// The checks on a token's registered claims.
pub(super) struct Validation {
    /// The value that `aud` must contain. If empty, any audience is accepted.
    pub(super) audience: String,
    /// The value that `iss` must have. If empty, any issuer is accepted.
    pub(super) issuer: String,
    pub(super) exp_leeway: Duration,
    pub(super) nbf_leeway: Duration,
}

impl<'a> Token<'a> {
    pub(super) fn split(text: &'a str) -> Result<Token<'a>> {
        let (signing_input, signature) = text.rsplit_once('.').ok_or(ErrorKind::InvalidToken)?;
        let (header, payload) = signing_input.split_once('.').ok_or(ErrorKind::InvalidToken)?;
        Ok(Token { text, header, payload, signing_input, signature })
    }

    pub(super) fn header<T: DeserializeOwned>(&self) -> Result<T> {
        decode(self.header)
    }

    pub(super) fn unverified_payload<T: DeserializeOwned>(&self) -> Result<T> {
        decode(self.payload)
    }

    /// Returns the payload if `key` signed it. The caller must have checked that the key permits `algorithm`.
    pub(super) fn verify<T: DeserializeOwned>(&self, algorithm: Algorithm, key: &DecodingKey) -> Result<T> {
        let tag = URL_SAFE_NO_PAD.decode(self.signature)?;
        if !crate::signature::verify(algorithm, key, self.signing_input.as_bytes(), &tag) {
            return Err(ErrorKind::InvalidSignature.into());
        }
        decode(self.payload)
    }
}

/// Identifies a token without revealing it. The signature is left out, because anyone can derive a second valid ECDSA
/// signature from the first.
pub fn fingerprint(token: &str) -> String {
    let signing_input = token.rsplit_once('.').map_or(token, |(signing_input, _)| signing_input);
    URL_SAFE_NO_PAD.encode(Sha256::digest(signing_input.as_bytes()))
}

fn decode<T: DeserializeOwned>(part: &str) -> Result<T> {
    let json = URL_SAFE_NO_PAD.decode(part).map_err(|_| ErrorKind::InvalidToken)?;
    // serde would also fill a struct from an array.
    if !json.trim_ascii_start().starts_with(b"{") {
        return Err(ErrorKind::InvalidToken.into());
    }
    Ok(serde_json::from_slice(&json)?)
}

impl Validation {
    /// Checks the validity period, the issuer and the audience. `now` is the Unix time in seconds. A token without
    /// `exp` does not expire.
    pub(super) fn check(&self, claims: &Map<String, Value>, now: f64) -> Result<()> {
        if time_claim(claims, "exp")?.is_some_and(|exp| now >= exp + self.exp_leeway.as_secs_f64()) {
            return Err(ErrorKind::ExpiredSignature.into());
        }
        if time_claim(claims, "nbf")?.is_some_and(|nbf| now + self.nbf_leeway.as_secs_f64() < nbf) {
            return Err(ErrorKind::ImmatureSignature.into());
        }
        check_parties(claims, &self.issuer, &self.audience)
    }

    /// Whether [`Validation::check`] refuses the token because it has expired.
    pub(super) fn has_expired(&self, claims: &Map<String, Value>, now: f64) -> bool {
        self.check(claims, now).is_err_and(|error| matches!(error.kind(), ErrorKind::ExpiredSignature))
    }
}

/// Reads a claim that holds a Unix time in seconds. Returns `None` if it is absent.
fn time_claim(claims: &Map<String, Value>, name: &str) -> Result<Option<f64>> {
    let Some(value) = claims.get(name) else { return Ok(None) };
    match value.as_f64() {
        Some(seconds) if seconds >= 0.0 => Ok(Some(seconds)),
        _ => Err(ErrorKind::InvalidClaimFormat(name.to_owned()).into()),
    }
}

/// Checks the issuer and the audience. An empty one matches any.
pub(super) fn check_parties(claims: &Map<String, Value>, issuer: &str, audience: &str) -> Result<()> {
    expect(claims, "iss", issuer, ErrorKind::InvalidIssuer)?;
    expect(claims, "aud", audience, ErrorKind::InvalidAudience)
}

/// Checks that the claim is `expected`, or is a list that contains it.
fn expect(claims: &Map<String, Value>, name: &str, expected: &str, mismatch: ErrorKind) -> Result<()> {
    if expected.is_empty() {
        return Ok(());
    }
    match claims.get(name) {
        Some(Value::String(value)) if value == expected => Ok(()),
        Some(Value::Array(values)) if values.iter().any(|value| value == expected) => Ok(()),
        Some(_) => Err(mismatch.into()),
        None => Err(ErrorKind::MissingRequiredClaim(name.to_owned()).into()),
    }
}

//! Verification of OpenID Connect ID tokens (OpenID Connect Core, section 3.1.3.7).
//!
//! Only the claims that verification needs have a type. Providers disagree on the types of all others.

use std::time::{Duration, UNIX_EPOCH};

use jsonwebtoken::errors::{Error, ErrorKind};
use jsonwebtoken::{Algorithm, DecodingKey};
use piko_units::unix_time;
use serde_json::{Map, Value};

use crate::jwks::key_set::{self, KeySetError, Keys, MIN_WEAK_RSA_BITS};
use crate::token::{Header, Token, Validation};

/// The token comes straight from the provider, so its times only guard against a wrong clock.
const LEEWAY: Duration = Duration::from_secs(300);

/// The two spellings that Google documents for `iss`. Its discovery document has the first.
pub const GOOGLE_ISSUERS: [&str; 2] = ["https://accounts.google.com", "accounts.google.com"];

/// The reason an ID token was rejected. The message does not quote the token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum IdTokenError {
    /// The provider may have rotated its keys.
    #[error("none of the provider's keys has signed it")]
    Signature,
    /// Any other reason.
    #[error("{0}")]
    Invalid(&'static str),
}

/// Verifies the ID tokens that one provider issues to one client.
pub struct IdTokenVerifier {
    keys: Keys,
    secret: Option<DecodingKey>,
    validation: Validation,
}

impl IdTokenVerifier {
    /// `key_set` is a JSON Web Key Set, and `secret` the client secret if the provider may sign with it.
    ///
    /// # Errors
    /// If the set has no usable key.
    pub fn new(
        issuer: &str,
        client_id: &str,
        key_set: Option<&[u8]>,
        secret: Option<&str>,
    ) -> Result<IdTokenVerifier, KeySetError> {
        let keys = key_set.map(|text| key_set::parse(text, MIN_WEAK_RSA_BITS)).transpose()?;
        let issuer = issuer.to_owned();
        let audience = client_id.to_owned();
        Ok(IdTokenVerifier {
            keys: keys.unwrap_or(Keys(Vec::new())),
            secret: secret.and_then(|secret| DecodingKey::from_secret(secret.as_bytes()).ok()),
            validation: Validation { audience, issuer, exp_leeway: LEEWAY, nbf_leeway: LEEWAY },
        })
    }

    /// Returns the claims of a valid token. The token of a refresh has no `nonce` to check.
    ///
    /// # Errors
    /// If the signature, issuer, audience, times or nonce are wrong.
    pub fn verify(&self, token: &str, nonce: Option<&str>) -> Result<Map<String, Value>, IdTokenError> {
        let mut claims = self.signed_claims(token)?;
        for name in ["exp", "nbf", "iat", "auth_time"] {
            if let Some(seconds) = claims.get(name).and_then(Value::as_str).and_then(parse_time) {
                claims.insert(name.to_owned(), seconds.into());
            }
        }
        if let Some(issuer) = claims.get_mut("iss").filter(|issuer| **issuer == GOOGLE_ISSUERS[1])
            && self.validation.issuer == GOOGLE_ISSUERS[0]
        {
            *issuer = GOOGLE_ISSUERS[0].into();
        }
        let now = unix_time().as_secs_f64();
        self.validation.check(&claims, now).map_err(describe)?;
        let text = |name: &str| claims.get(name).and_then(Value::as_str);
        let issued = claims.get("iat").and_then(Value::as_f64);
        let flaw = if !claims.contains_key("exp") {
            "it has no expiry"
        } else if issued.is_none_or(|issued| !(0.0..=now + LEEWAY.as_secs_f64()).contains(&issued)) {
            "its iat is missing or in the future; check this node's clock"
        } else if claims
            .get("azp")
            .is_some_and(|party| !party.is_null() && *party != self.validation.audience)
        {
            "it was issued to another client"
        } else if nonce.is_some() && text("nonce") != nonce {
            "its nonce belongs to another login"
        } else {
            return Ok(claims);
        };
        Err(IdTokenError::Invalid(flaw))
    }

    /// Whether verified claims show that the user has authenticated since a time, in Unix seconds.
    pub fn has_authenticated_since(claims: &Map<String, Value>, since: u64) -> bool {
        let time = claims.get("auth_time").and_then(Value::as_f64);
        time.is_some_and(|time| time + LEEWAY.as_secs_f64() >= since as f64)
    }

    fn signed_claims(&self, token: &str) -> Result<Map<String, Value>, IdTokenError> {
        let token = Token::split(token).map_err(describe)?;
        let Ok(Header { alg, kid, crit: None }) = token.header() else {
            return Err(IdTokenError::Invalid(
                "it is encrypted, unsigned or has an unsupported algorithm; have the provider sign it with RS256",
            ));
        };
        let named = self.keys.find(kid.as_deref()).unwrap_or_default();
        let is_hmac = matches!(alg, Algorithm::HS256 | Algorithm::HS384 | Algorithm::HS512);
        let public = named.iter().filter(|key| key.supports(alg)).map(|key| &*key.key);
        let secret = if is_hmac { self.secret.as_ref() } else { None };
        let mut keys = public.chain(secret);
        keys.find_map(|key| token.verify(alg, key).ok()).ok_or(IdTokenError::Signature)
    }
}

/// Unix seconds, from digits or RFC 3339.
fn parse_time(text: &str) -> Option<u64> {
    let date = || Some(humantime::parse_rfc3339(text).ok()?.duration_since(UNIX_EPOCH).ok()?.as_secs());
    text.parse().ok().or_else(date)
}

fn describe(error: Error) -> IdTokenError {
    IdTokenError::Invalid(match error.kind() {
        ErrorKind::ExpiredSignature | ErrorKind::ImmatureSignature => {
            "it has expired or is not valid yet; check this node's clock"
        }
        ErrorKind::InvalidIssuer => "its issuer is not the configured one",
        ErrorKind::InvalidAudience => "its audience is not client_id",
        _ => "it is malformed",
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use base64::Engine as _;
    use base64::engine::general_purpose::URL_SAFE_NO_PAD;
    use jsonwebtoken::EncodingKey;
    use serde_json::json;

    use super::*;

    const FUTURE: u64 = 4_000_000_000;

    fn token(changes: &Value, secret: &str) -> String {
        let mut claims =
            json!({ "iss": "https://id.test", "aud": "piko", "iat": 1, "exp": FUTURE, "nonce": "n" });
        let fields = claims.as_object_mut().unwrap();
        fields.extend(changes.as_object().unwrap().clone());
        fields.retain(|_, value| !value.is_null());
        jsonwebtoken::encode(
            &Default::default(),
            &claims,
            &EncodingKey::from_secret(secret.as_bytes()).unwrap(),
        )
        .unwrap()
    }

    fn verifier(secret: Option<&str>) -> IdTokenVerifier {
        IdTokenVerifier::new("https://id.test", "piko", None, secret).unwrap()
    }

    #[test]
    fn only_the_verified_claims_need_a_type() {
        for (changes, is_valid) in [
            (json!({ "updated_at": "1700000000", "email_verified": 1, "address": "", "amr": "pwd" }), true),
            (json!({ "exp": FUTURE.to_string(), "nbf": "2020-01-01T00:00:00.5Z" }), true),
            (json!({ "aud": ["piko", "api"], "azp": "piko" }), true),
            (json!({ "aud": ["piko", "api"], "azp": "api" }), false),
            (json!({ "aud": "api" }), false),
            (json!({ "aud": null }), false),
            (json!({ "iss": "https://id.test/" }), false),
            (json!({ "exp": "1000" }), false),
            (json!({ "exp": "never" }), false),
            (json!({ "exp": null }), false),
            (json!({ "nonce": "other" }), false),
            (json!({ "nonce": null }), false),
        ] {
            let result = verifier(Some("s")).verify(&token(&changes, "s"), Some("n"));
            assert_eq!(result.is_ok(), is_valid, "{changes}: {result:?}");
        }
    }

    #[test]
    fn only_google_may_omit_the_scheme_of_its_issuer() {
        let google = IdTokenVerifier::new(GOOGLE_ISSUERS[0], "piko", None, Some("s")).unwrap();
        let from = |issuer: &str| token(&json!({ "iss": issuer }), "s");
        assert!(google.verify(&from("accounts.google.com"), None).is_ok());
        for issuer in ["id.test", "accounts.google.com"] {
            assert!(verifier(Some("s")).verify(&from(issuer), None).is_err());
        }
    }

    #[test]
    fn a_token_needs_a_signature_by_a_known_key() {
        let signed = token(&json!({}), crate::fuzz::EMPTY_SECRET);
        for verifier in [verifier(Some("s")), verifier(None)] {
            assert_eq!(verifier.verify(&signed, None), Err(IdTokenError::Signature));
            let payload = signed.split('.').nth(1).unwrap();
            let unsigned = format!("{}.{payload}.", URL_SAFE_NO_PAD.encode(r#"{"alg":"none"}"#));
            assert!(verifier.verify(&unsigned, None).is_err());
        }
    }
}

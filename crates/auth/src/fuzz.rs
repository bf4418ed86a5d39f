//! Fuzz targets for tokens and key sets. Run by the tests below and by `make fuzz` (tests/fuzz).

use std::sync::LazyLock;

use futures_util::FutureExt as _;
use jsonwebtoken::{Algorithm, EncodingKey};
use piko_units::Secret;
use piko_wire::EndpointKey;
use serde_json::Value;

use super::jwks::key_set::{self, MIN_RSA_BITS};
use super::{AuthConfig, Claims, Denied, Verifier};
use crate::signature::rsa_bits;

const SECRET: &str = "a secret of thirty-two bytes, and some";

static VERIFIER: LazyLock<Verifier> = LazyLock::new(|| {
    let secret = Secret::from(SECRET.to_owned());
    let config = AuthConfig { hmac_secret_key: secret, ..AuthConfig::default() };
    Verifier::new(&config).expect("the key is valid").expect("a key is configured")
});

/// The verifier ignores unknown parameters, even if their text is not valid Unicode.
#[derive(serde::Deserialize)]
struct Header {
    alg: String,
}

/// A secret that signs as the empty one does, because HMAC pads its key with zeros (RFC 2104, section 2). jsonwebtoken
/// refuses to sign with an empty one, but a forger can.
pub(crate) const EMPTY_SECRET: &str = "\0";

/// Checks that a token is accepted only with the right key and algorithm, and permits only the endpoints it lists.
///
/// The input is a header and a payload, separated by a newline. It is signed here with right and wrong keys.
pub fn token(input: &[u8]) {
    let raw = std::str::from_utf8(input).unwrap_or_default();
    assert!(verify(raw).is_err(), "accepted an unsigned token");
    let (header, payload) =
        input.split_at(input.iter().position(|byte| *byte == b'\n').unwrap_or(input.len()));
    let message = format!("{}.{}", encoded(header), encoded(payload));
    for (secret, ours) in
        [(SECRET, true), ("another secret of thirty-two bytes", false), (EMPTY_SECRET, false)]
    {
        let key = EncodingKey::from_secret(secret.as_bytes()).expect("the secret is not empty");
        let signature = encoded(
            &crate::signature::sign(Algorithm::HS256, &key, message.as_bytes()).expect("any secret signs"),
        );
        let Ok(claims) = verify(&format!("{message}.{signature}")) else { continue };
        assert!(ours, "signed by another key");
        let header: Header = serde_json::from_slice(header.trim_ascii_start()).expect("a header is JSON");
        assert_eq!(header.alg, "HS256", "the key determines the algorithm");
        // For duplicate names, the verifier and serde_json both use the last value.
        let Ok(payload) = serde_json::from_slice::<Value>(payload.trim_ascii_start()) else { continue };
        let names = payload["piko"]["endpoints"].as_array().cloned().unwrap_or_default();
        for endpoint in ["a", "b", "any-other"] {
            let named = names.iter().any(|name| {
                name == endpoint || name["prefix"].as_str().is_some_and(|prefix| endpoint.starts_with(prefix))
            });
            assert!(named || !permits(&claims, endpoint), "{endpoint} is not named in {payload}");
        }
    }
}

/// Checks that a parsed set holds only public keys of sufficient size.
pub fn key_set(input: &[u8]) {
    let Ok(keys) = key_set::parse(input, MIN_RSA_BITS) else { return };
    assert!(!keys.0.is_empty(), "an empty set is an error");
    for key in keys.0 {
        for symmetric in [Algorithm::HS256, Algorithm::HS384, Algorithm::HS512] {
            assert!(!key.supports(symmetric), "a published secret");
        }
        for rsa in [Algorithm::RS256, Algorithm::PS512] {
            assert!(!key.supports(rsa) || rsa_bits(&key.key) >= MIN_RSA_BITS, "a short key");
        }
    }
}

fn verify(token: &str) -> Result<Claims, Denied> {
    VERIFIER.verify(token).now_or_never().expect("static keys never wait")
}

fn permits(claims: &Claims, endpoint: &str) -> bool {
    let endpoint = endpoint.parse().expect("an endpoint");
    claims.permits(&EndpointKey { tenant: None, endpoint })
}

/// Encodes as base64url without padding (RFC 7515, section 2).
fn encoded(bytes: &[u8]) -> String {
    const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    let sextets = |chunk: &[u8]| {
        let bits = (0..3).fold(0_u32, |bits, i| bits << 8 | u32::from(*chunk.get(i).unwrap_or(&0)));
        let letters = (0..=chunk.len()).map(move |i| ALPHABET[(bits >> (18 - 6 * i)) as usize & 63]);
        letters.map(char::from).collect::<String>()
    };
    bytes.trim_ascii_start().chunks(3).map(sextets).collect()
}

#[cfg(test)]
mod tests {
    use piko_test_mutate::run;

    #[test]
    fn any_token() {
        // Make sure that a valid token is accepted; otherwise the fuzz target proves nothing.
        let header = br#"{"alg":"HS256"}"#;
        let payload = br#"{"piko":{"endpoints":["a"]}}"#;
        let message = format!("{}.{}", super::encoded(header), super::encoded(payload));
        let key = jsonwebtoken::EncodingKey::from_secret(super::SECRET.as_bytes())
            .expect("the secret is not empty");
        let signature = jsonwebtoken::crypto::sign(message.as_bytes(), &key, jsonwebtoken::Algorithm::HS256);
        let claims =
            super::verify(&format!("{message}.{}", signature.expect("signed"))).expect("valid token");
        assert!(super::permits(&claims, "a") && !super::permits(&claims, "b"));
        run("token", super::token);
    }

    #[test]
    fn any_key_set() {
        run("key_set", super::key_set);
    }
}

//! Key generation and token signing, for `piko token`.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey, Header};
use rcgen::KeyPair;
use serde_json::{Map, Value, json};
use sha2::{Digest as _, Sha256};

use super::jwks::key_set::MIN_RSA_BITS;
use super::signature::{self, public_key, raw_bytes, rsa_bits, rsa_components};
use super::token::Token;
use super::verifier::MIN_SECRET_LEN;

/// The supported signing algorithms.
pub const ALGORITHMS: [&str; 9] =
    ["HS256", "HS384", "HS512", "RS256", "RS384", "RS512", "ES256", "ES384", "EdDSA"];

/// A failure to load a key or sign with it.
#[derive(Debug, thiserror::Error)]
pub enum SignError {
    /// The input is not a supported key.
    #[error(
        "no usable key: expected a secret of {MIN_SECRET_LEN} bytes or more, or a PEM-encoded private key \
         (-----BEGIN PRIVATE KEY-----): RSA, P-256, P-384 or Ed25519; `openssl pkey -in FILE` converts other PEM formats"
    )]
    NoKey,
    /// The secret is short enough to brute-force from a single token.
    #[error(
        "the secret has {0} bytes, at least {MIN_SECRET_LEN} are needed; `piko token key FILE` generates one"
    )]
    ShortSecret(usize),
    /// The RSA key is too short.
    #[error("the RSA key has {0} bits, at least {MIN_RSA_BITS} are needed")]
    ShortRsa(usize),
    /// The key does not support the algorithm.
    #[error("{requested} cannot be used with this key, which supports {}", .supported.join(", "))]
    AlgorithmMismatch {
        /// The requested algorithm.
        requested: String,
        /// The algorithms that the key supports.
        supported: Vec<&'static str>,
    },
    /// Any other failure.
    #[error("sign: {0}")]
    Sign(String),
}

/// A key that signs tokens.
pub struct Signer {
    key: EncodingKey,
    algorithm: Algorithm,
    supported: &'static [Algorithm],
    /// The public key. `None` for an HMAC secret.
    public: Option<DecodingKey>,
}

impl Signer {
    /// Parses a PEM private key, or else an HMAC secret. Surrounding whitespace is ignored.
    ///
    /// # Errors
    /// If the key is invalid or too weak.
    pub fn from_text(text: &str) -> Result<Signer, SignError> {
        use Algorithm::{ES256, ES384, EdDSA, HS256, HS384, HS512, RS256, RS384, RS512};
        let text = text.trim();
        let signer = |key, supported: &'static [Algorithm], public| Signer {
            key,
            algorithm: supported[0],
            supported,
            public,
        };
        // A token or a public key set is no secret.
        if read(text).is_ok() || serde_json::from_str::<Value>(text).is_ok_and(|json| json["keys"].is_array())
        {
            return Err(SignError::NoKey);
        }
        // A PEM key behind a comment must not be mistaken for an HMAC secret.
        if !text.contains("-----BEGIN") {
            return match text.len() {
                short if short < MIN_SECRET_LEN => Err(SignError::ShortSecret(short)),
                _ => {
                    let key = EncodingKey::from_secret(text.as_bytes()).map_err(|_| SignError::NoKey)?;
                    Ok(signer(key, &[HS256, HS384, HS512], None))
                }
            };
        }
        let pem = text.as_bytes();
        if let Ok(key) = EncodingKey::from_rsa_pem(pem) {
            let public = public_key(RS256, &key).ok_or(SignError::NoKey)?;
            return match rsa_bits(&public) {
                short if short < MIN_RSA_BITS => Err(SignError::ShortRsa(short)),
                _ => Ok(signer(key, &[RS256, RS384, RS512], Some(public))),
            };
        }
        if let Ok(key) = EncodingKey::from_ec_pem(pem) {
            // The curve determines the algorithm (RFC 7518, section 3.4); conversion fails for the wrong one.
            let of_curve = |one: &'static [Algorithm]| Some((one, public_key(one[0], &key)?));
            let (supported, public) =
                of_curve(&[ES256]).or_else(|| of_curve(&[ES384])).ok_or(SignError::NoKey)?;
            return Ok(signer(key, supported, Some(public)));
        }
        let key = EncodingKey::from_ed_pem(pem).map_err(|_| SignError::NoKey)?;
        let public = public_key(EdDSA, &key).ok_or(SignError::NoKey)?;
        Ok(signer(key, &[EdDSA], Some(public)))
    }

    /// Selects another algorithm for the same key.
    ///
    /// # Errors
    /// If the key does not support it.
    pub fn with_algorithm(mut self, name: &str) -> Result<Signer, SignError> {
        let found = self.supported.iter().find(|algorithm| format!("{algorithm:?}") == name);
        self.algorithm = *found.ok_or_else(|| {
            let named = |algorithm: &Algorithm| ALGORITHMS.iter().find(|n| **n == format!("{algorithm:?}"));
            let supported = self.supported.iter().filter_map(named).copied().collect();
            SignError::AlgorithmMismatch { requested: name.to_owned(), supported }
        })?;
        Ok(self)
    }

    /// Signs claims. `kid` defaults to the thumbprint of the public key (RFC 7638).
    ///
    /// # Errors
    /// If signing fails.
    pub fn sign(&self, claims: &Map<String, Value>, kid: Option<String>) -> Result<String, SignError> {
        let mut header = Header::new(self.algorithm);
        header.kid = kid.or_else(|| self.thumbprint());
        let input =
            [json!(header), json!(claims)].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
        let tag = signature::sign(self.algorithm, &self.key, input.as_bytes())
            .ok_or_else(|| SignError::Sign("an RSA key must have two primes and at most 8192 bits".into()))?;
        Ok(format!("{input}.{}", URL_SAFE_NO_PAD.encode(tag)))
    }

    /// The public key as a key set for `….auth.jwks.endpoint`. Returns `None` for an HMAC secret.
    pub fn key_set(&self) -> Option<Value> {
        let mut key = self.jwk()?;
        key["kid"] = self.thumbprint()?.into();
        key["use"] = "sig".into();
        // An RSA key supports three algorithms; the token selects one.
        if key["kty"] == "EC" {
            key["alg"] = json!(self.algorithm);
        }
        Some(json!({ "keys": [key] }))
    }

    fn thumbprint(&self) -> Option<String> {
        Some(URL_SAFE_NO_PAD.encode(Sha256::digest(self.jwk()?.to_string())))
    }

    /// The required members of the public key, in the order of its thumbprint (RFC 7638, section 3.2).
    fn jwk(&self) -> Option<Value> {
        let public = self.public.as_ref()?;
        let text = |bytes: &[u8]| URL_SAFE_NO_PAD.encode(bytes);
        Some(match self.algorithm {
            Algorithm::EdDSA => json!({ "crv": "Ed25519", "kty": "OKP", "x": text(raw_bytes(public)) }),
            Algorithm::ES256 | Algorithm::ES384 => {
                let (_uncompressed, point) = raw_bytes(public).split_first()?;
                let (x, y) = point.split_at(point.len() / 2);
                json!({ "crv": format!("P-{}", x.len() * 8), "kty": "EC", "x": text(x), "y": text(y) })
            }
            _ => rsa_components(public).map(|(n, e)| json!({ "e": text(e), "kty": "RSA", "n": text(n) }))?,
        })
    }
}

/// A PEM-encoded key pair.
pub struct PemKeyPair {
    /// For the token issuer.
    pub private: String,
    /// For the nodes.
    pub public: String,
}

/// Generates a key pair for `ES256`, `ES384` or `EdDSA`.
///
/// # Errors
/// If the algorithm is unsupported or the system's random number generator fails.
pub fn new_pair(algorithm: &str) -> Result<PemKeyPair, SignError> {
    let kind = match algorithm {
        "ES256" => &rcgen::PKCS_ECDSA_P256_SHA256,
        "ES384" => &rcgen::PKCS_ECDSA_P384_SHA384,
        "EdDSA" => &rcgen::PKCS_ED25519,
        _ => return Err(SignError::NoKey),
    };
    let pair = KeyPair::generate_for(kind).map_err(|e| SignError::Sign(e.to_string()))?;
    Ok(PemKeyPair { private: pair.serialize_pem(), public: pair.public_key_pem() })
}

/// The decoded header and claims of a token. **Nothing is verified.**
#[derive(Debug)]
pub struct Read {
    /// `alg`, `kid`, …
    pub header: Value,
    /// The payload.
    pub claims: Map<String, Value>,
}

/// The input is not a JWT.
#[derive(Debug, thiserror::Error)]
#[error("not a token (expected three dot-separated parts): {0}")]
pub struct MalformedToken(#[from] jsonwebtoken::errors::Error);

/// Decodes a token without verifying it.
///
/// # Errors
/// If the input is not a JWT.
pub fn read(token: &str) -> Result<Read, MalformedToken> {
    let token = Token::split(token.trim())?;
    Ok(Read { header: token.header()?, claims: token.unverified_payload()? })
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::super::{AuthConfig, Verifier};
    use super::*;

    fn claims() -> Map<String, Value> {
        let claims = json!({ "piko": { "endpoints": ["a"] }, "exp": 4_000_000_000_u64 });
        claims.as_object().unwrap().clone()
    }

    /// Covers both inline keys and the generated key set.
    #[tokio::test]
    async fn signed_tokens_verify_with_every_key_type() {
        let secret = "0123456789abcdef0123456789abcdef";
        let token = Signer::from_text(secret).unwrap().sign(&claims(), None).unwrap();
        let auth = AuthConfig {
            hmac_secret_key: serde_json::from_value(secret.into()).unwrap(),
            ..AuthConfig::default()
        };
        assert!(Verifier::new(&auth).unwrap().unwrap().verify(&token).await.is_ok());

        for algorithm in ["ES256", "ES384", "EdDSA"] {
            let pair = new_pair(algorithm).unwrap();
            let signer = Signer::from_text(&pair.private).unwrap();
            let token = signer.sign(&claims(), None).unwrap();
            assert_eq!(read(&token).unwrap().header["alg"], algorithm);
            if algorithm != "EdDSA" {
                let auth = AuthConfig { ecdsa_public_key: pair.public, ..AuthConfig::default() };
                assert!(Verifier::new(&auth).unwrap().unwrap().verify(&token).await.is_ok(), "{algorithm}");
            }
            let keys = crate::jwks::key_set::parse(
                signer.key_set().unwrap().to_string().as_bytes(),
                crate::jwks::key_set::MIN_RSA_BITS,
            )
            .unwrap();
            let kid = read(&token).unwrap().header["kid"].as_str().unwrap().to_owned();
            let header = jsonwebtoken::decode_header(&token).unwrap();
            assert!(keys.find(Some(&kid)).unwrap()[0].supports(header.alg), "{algorithm}");
            let validation = jsonwebtoken::Validation::new(header.alg);
            assert!(
                jsonwebtoken::decode::<Value>(&token, &keys.find(Some(&kid)).unwrap()[0].key, &validation)
                    .is_ok(),
                "{algorithm}"
            );
        }

        let signer = Signer::from_text(include_str!("testdata/rsa-private.pem")).unwrap();
        let token = signer.with_algorithm("RS512").unwrap().sign(&claims(), None).unwrap();
        let public = include_str!("testdata/rsa-public.pem").to_owned();
        let auth = AuthConfig { rsa_public_key: public, ..AuthConfig::default() };
        assert!(Verifier::new(&auth).unwrap().unwrap().verify(&token).await.is_ok());
    }

    #[test]
    fn key_id_is_the_thumbprint() {
        use jsonwebtoken::jwk::{Jwk, ThumbprintHash};
        let generated = ["ES256", "ES384", "EdDSA"].map(|algorithm| new_pair(algorithm).unwrap().private);
        for pem in generated.iter().map(String::as_str).chain([include_str!("testdata/rsa-private.pem")]) {
            let mut set = Signer::from_text(pem).unwrap().key_set().unwrap();
            let key: Jwk = serde_json::from_value(set["keys"][0].take()).unwrap();
            assert_eq!(key.common.key_id, Some(key.thumbprint(ThumbprintHash::SHA256).unwrap()));
        }
    }

    #[test]
    fn invalid_keys_are_reported() {
        let error_for = |text: &str| Signer::from_text(text).err().unwrap().to_string();
        assert!(error_for("short\n").contains("has 5 bytes"), "{}", error_for("short\n"));
        assert!(
            error_for("-----BEGIN PUBLIC KEY-----\nAAAA\n-----END PUBLIC KEY-----").contains("private key")
        );
        assert!(error_for(r#"{"keys": [{"kty": "EC", "crv": "P-256"}]}"#).contains("no usable key"));
        let signer = Signer::from_text("0123456789abcdef0123456789abcdef").unwrap();
        assert!(error_for(&signer.sign(&Map::new(), None).unwrap()).contains("no usable key"));
        assert_eq!(
            signer.with_algorithm("ES256").err().unwrap().to_string(),
            "ES256 cannot be used with this key, which supports HS256, HS384, HS512"
        );
        assert!(read("a.b").is_err());
    }
}

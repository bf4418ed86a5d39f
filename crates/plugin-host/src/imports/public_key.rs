//! Public keys as plugins pass them: a JWK (RFC 7517), or a `SubjectPublicKeyInfo` in DER or PEM.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::Value;
use x509_parser::oid_registry::{OID_EC_P256, OID_KEY_TYPE_EC_PUBLIC_KEY, OID_NIST_EC_P384, OID_SIG_ED25519};
use x509_parser::prelude::{FromDer as _, SubjectPublicKeyInfo, parse_x509_pem};

/// Maximum size of a key in bytes, which bounds the parsers' work. An RSA key of 8,192 bits with a certificate chain in
/// its JWK is smaller.
pub(super) const MAX_KEY: usize = 32 << 10;

pub(super) enum PublicKey {
    /// The modulus and the exponent, both big-endian and without leading zeros.
    Rsa {
        n: Vec<u8>,
        e: Vec<u8>,
    },
    Point(Curve, Vec<u8>),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Curve {
    P256,
    P384,
    Ed25519,
}

/// Decodes a base64url member of a JWK, with or without padding.
pub(super) fn jwk_field(jwk: &Value, name: &str) -> Option<Vec<u8>> {
    URL_SAFE_NO_PAD.decode(jwk[name].as_str()?.trim_end_matches('=')).ok()
}

impl PublicKey {
    pub(super) fn parse(key: &[u8]) -> Option<PublicKey> {
        match key.trim_ascii_start() {
            _ if key.len() > MAX_KEY => None,
            json @ [b'{', ..] => PublicKey::from_jwk(&serde_json::from_slice(json).ok()?),
            pem @ [b'-', ..] => PublicKey::from_der(&parse_x509_pem(pem).ok()?.1.contents),
            _ => PublicKey::from_der(key),
        }
    }

    fn from_jwk(jwk: &Value) -> Option<PublicKey> {
        let field = |name| jwk_field(jwk, name);
        // The byte 4 starts a point in SEC 1's uncompressed form.
        let point = |curve| Some(PublicKey::Point(curve, [vec![4], field("x")?, field("y")?].concat()));
        match jwk["crv"].as_str() {
            None => Some(PublicKey::rsa(&field("n")?, &field("e")?)),
            Some("P-256") => point(Curve::P256),
            Some("P-384") => point(Curve::P384),
            Some("Ed25519") => Some(PublicKey::Point(Curve::Ed25519, field("x")?)),
            Some(_) => None,
        }
    }

    fn from_der(der: &[u8]) -> Option<PublicKey> {
        let (_, info) = SubjectPublicKeyInfo::from_der(der).ok()?;
        let point = |curve| Some(PublicKey::Point(curve, info.subject_public_key.data.to_vec()));
        let kind = &info.algorithm.algorithm;
        let curve = match &info.algorithm.parameters {
            Some(parameters) if *kind == OID_KEY_TYPE_EC_PUBLIC_KEY => parameters.as_oid().ok(),
            _ => None,
        };
        match info.parsed().ok()? {
            x509_parser::public_key::PublicKey::RSA(key) => Some(PublicKey::rsa(key.modulus, key.exponent)),
            _ if *kind == OID_SIG_ED25519 => point(Curve::Ed25519),
            _ if curve == Some(OID_EC_P256) => point(Curve::P256),
            _ if curve == Some(OID_NIST_EC_P384) => point(Curve::P384),
            _ => None,
        }
    }

    fn rsa(n: &[u8], e: &[u8]) -> PublicKey {
        let trim = |number: &[u8]| number.iter().copied().skip_while(|byte| *byte == 0).collect();
        PublicKey::Rsa { n: trim(n), e: trim(e) }
    }
}

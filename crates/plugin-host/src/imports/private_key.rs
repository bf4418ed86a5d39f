//! Private keys as plugins pass them: a JWK (RFC 7517), or PKCS #8, PKCS #1 or SEC 1 in DER or PEM.

use ring::rand::SystemRandom;
use ring::rsa::{KeyPairComponents, PublicKeyComponents};
use ring::signature::{EcdsaKeyPair, EcdsaSigningAlgorithm, Ed25519KeyPair, RsaKeyPair};
use serde_json::Value;
use x509_parser::asn1_rs::{Any, FromDer as _, Tag};
use x509_parser::pem::Pem;

use super::public_key::{MAX_KEY, jwk_field};

/// A key whose type is not yet known.
pub(super) enum PrivateKey {
    Jwk(Value),
    Der(Vec<u8>),
}

impl PrivateKey {
    pub(super) fn parse(key: &[u8]) -> Option<PrivateKey> {
        match key.trim_ascii_start() {
            _ if key.len() > MAX_KEY => None,
            json @ [b'{', ..] => serde_json::from_slice(json).ok().map(PrivateKey::Jwk),
            // `openssl ecparam -genkey` writes the curve first, in a block of its own.
            pem @ [b'-', ..] => Pem::iter_from_buffer(pem)
                .map_while(Result::ok)
                .find(|block| block.label.ends_with("PRIVATE KEY"))
                .map(|block| PrivateKey::Der(block.contents)),
            _ => Some(PrivateKey::Der(key.to_vec())),
        }
    }

    pub(super) fn rsa(&self) -> Option<RsaKeyPair> {
        match self {
            PrivateKey::Der(der) => RsaKeyPair::from_pkcs8(der).or_else(|_| RsaKeyPair::from_der(der)).ok(),
            PrivateKey::Jwk(jwk) => {
                // Some libraries pad the numbers.
                let number = |name| {
                    Some(Vec::from_iter(jwk_field(jwk, name)?.into_iter().skip_while(|byte| *byte == 0)))
                };
                let components = KeyPairComponents {
                    public_key: PublicKeyComponents { n: number("n")?, e: number("e")? },
                    d: number("d")?,
                    p: number("p")?,
                    q: number("q")?,
                    dP: number("dp")?,
                    dQ: number("dq")?,
                    qInv: number("qi")?,
                };
                RsaKeyPair::from_components(&components).ok()
            }
        }
    }

    /// Returns `None` for a key that is not on the algorithm's curve.
    pub(super) fn ecdsa(&self, algorithm: &'static EcdsaSigningAlgorithm) -> Option<EcdsaKeyPair> {
        let random = SystemRandom::new();
        let (private, public) = match self {
            PrivateKey::Der(der) => match EcdsaKeyPair::from_pkcs8(algorithm, der, &random) {
                Ok(pair) => return Some(pair),
                Err(_) => sec1(der)?,
            },
            PrivateKey::Jwk(jwk) => {
                // The byte 4 starts a point in SEC 1's uncompressed form.
                (jwk_field(jwk, "d")?, [vec![4], jwk_field(jwk, "x")?, jwk_field(jwk, "y")?].concat())
            }
        };
        EcdsaKeyPair::from_private_key_and_public_key(algorithm, &private, &public, &random).ok()
    }

    pub(super) fn ed25519(&self) -> Option<Ed25519KeyPair> {
        match self {
            // OpenSSL leaves out the public key.
            PrivateKey::Der(der) => Ed25519KeyPair::from_pkcs8_maybe_unchecked(der).ok(),
            PrivateKey::Jwk(jwk) => {
                Ed25519KeyPair::from_seed_and_public_key(&jwk_field(jwk, "d")?, &jwk_field(jwk, "x")?).ok()
            }
        }
    }
}

/// Returns the scalar and the point of an `ECPrivateKey` (RFC 5915, section 3).
fn sec1(der: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
    let mut rest = Any::from_der(der).ok()?.1.data;
    let mut private = None;
    let mut public = None;
    while let Ok((next, field)) = Any::from_der(rest) {
        match field.tag() {
            Tag::OctetString => private = Some(field.data),
            // The public key is a bit string, whose first byte is the number of its unused bits.
            Tag(1) => public = Any::from_der(field.data).ok()?.1.data.get(1..),
            _ => {}
        }
        rest = next;
    }
    Some((private?.to_vec(), public?.to_vec()))
}

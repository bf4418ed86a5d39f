//! The `crypto` interface: digests, HMACs, signatures and authenticated encryption.

use ring::hmac;
use ring::rand::SystemRandom;
use ring::signature::{
    self as ring_signature, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm,
};

use super::aead::Cipher;
use super::private_key::PrivateKey;
use super::public_key::{Curve, PublicKey};
use crate::call::store::State;
use crate::contract::bindings::api::crypto::{self, CryptoError};

/// The sizes of an RSA modulus that `ring` verifies, in bytes.
const RSA_MODULUS: std::ops::RangeInclusive<usize> = 256..=1024;

impl crypto::Host for State {
    fn digest(&mut self, hash: String, data: Vec<u8>) -> Result<Vec<u8>, CryptoError> {
        Ok(ring::digest::digest(algorithm(&hash)?.digest_algorithm(), &data).as_ref().to_vec())
    }

    fn hmac(&mut self, hash: String, key: Vec<u8>, data: Vec<u8>) -> Result<Vec<u8>, CryptoError> {
        Ok(hmac::sign(&hmac::Key::new(algorithm(&hash)?, &key), &data).as_ref().to_vec())
    }

    fn verify_hmac(
        &mut self,
        hash: String,
        key: Vec<u8>,
        data: Vec<u8>,
        tag: Vec<u8>,
    ) -> Result<bool, CryptoError> {
        Ok(hmac::verify(&hmac::Key::new(algorithm(&hash)?, &key), &data, &tag).is_ok())
    }

    fn verify(
        &mut self,
        algorithm: String,
        key: Vec<u8>,
        data: Vec<u8>,
        signature: Vec<u8>,
    ) -> Result<bool, CryptoError> {
        verify(&algorithm, &key, &data, &signature)
    }

    fn sign(&mut self, algorithm: String, key: Vec<u8>, data: Vec<u8>) -> Result<Vec<u8>, CryptoError> {
        sign(&algorithm, &key, &data)
    }

    fn encrypt(
        &mut self,
        algorithm: String,
        key: Vec<u8>,
        nonce: Vec<u8>,
        aad: Vec<u8>,
        data: Vec<u8>,
    ) -> Result<Vec<u8>, CryptoError> {
        Cipher::new(&algorithm, &key, &nonce)?.encrypt(&aad, data)
    }

    fn decrypt(
        &mut self,
        algorithm: String,
        key: Vec<u8>,
        nonce: Vec<u8>,
        aad: Vec<u8>,
        data: Vec<u8>,
    ) -> Result<Option<Vec<u8>>, CryptoError> {
        Ok(Cipher::new(&algorithm, &key, &nonce)?.decrypt(&aad, data))
    }
}

/// Returns the HMAC algorithm for the name of a hash. It also provides the plain digest.
fn algorithm(hash: &str) -> Result<hmac::Algorithm, CryptoError> {
    match hash {
        "SHA-1" => Ok(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY),
        "SHA-256" => Ok(hmac::HMAC_SHA256),
        "SHA-384" => Ok(hmac::HMAC_SHA384),
        "SHA-512" => Ok(hmac::HMAC_SHA512),
        _ => Err(CryptoError::UnsupportedAlgorithm),
    }
}

/// Checks a signature. The key must be of the algorithm's type, because the algorithm's name may come from a token.
fn verify(algorithm: &str, key: &[u8], data: &[u8], signature: &[u8]) -> Result<bool, CryptoError> {
    let rsa = |parameters| match PublicKey::parse(key) {
        Some(PublicKey::Rsa { n, e }) if RSA_MODULUS.contains(&n.len()) => {
            Ok(RsaPublicKeyComponents { n, e }.verify(parameters, data, signature).is_ok())
        }
        _ => Err(CryptoError::InvalidKey),
    };
    let on_curve = |curve, encodings: &[&'static dyn VerificationAlgorithm]| match PublicKey::parse(key) {
        Some(PublicKey::Point(own, point)) if own == curve => Ok(encodings
            .iter()
            .any(|encoding| UnparsedPublicKey::new(*encoding, &point).verify(data, signature).is_ok())),
        _ => Err(CryptoError::InvalidKey),
    };
    match algorithm {
        "RS256" => rsa(&ring_signature::RSA_PKCS1_2048_8192_SHA256),
        "RS384" => rsa(&ring_signature::RSA_PKCS1_2048_8192_SHA384),
        "RS512" => rsa(&ring_signature::RSA_PKCS1_2048_8192_SHA512),
        "PS256" => rsa(&ring_signature::RSA_PSS_2048_8192_SHA256),
        "PS384" => rsa(&ring_signature::RSA_PSS_2048_8192_SHA384),
        "PS512" => rsa(&ring_signature::RSA_PSS_2048_8192_SHA512),
        "ES256" => on_curve(
            Curve::P256,
            &[&ring_signature::ECDSA_P256_SHA256_FIXED, &ring_signature::ECDSA_P256_SHA256_ASN1],
        ),
        "ES384" => on_curve(
            Curve::P384,
            &[&ring_signature::ECDSA_P384_SHA384_FIXED, &ring_signature::ECDSA_P384_SHA384_ASN1],
        ),
        "EdDSA" | "Ed25519" => on_curve(Curve::Ed25519, &[&ring_signature::ED25519]),
        _ => Err(CryptoError::UnsupportedAlgorithm),
    }
}

fn sign(algorithm: &str, key: &[u8], data: &[u8]) -> Result<Vec<u8>, CryptoError> {
    let key = PrivateKey::parse(key);
    let random = SystemRandom::new();
    let rsa = |padding| {
        let pair = key.as_ref()?.rsa()?;
        let mut signature = vec![0; pair.public().modulus_len()];
        pair.sign(padding, &random, data, &mut signature).ok().map(|()| signature)
    };
    let ecdsa = |curve| Some(key.as_ref()?.ecdsa(curve)?.sign(&random, data).ok()?.as_ref().to_vec());

    let signature = match algorithm {
        "RS256" => rsa(&ring_signature::RSA_PKCS1_SHA256),
        "RS384" => rsa(&ring_signature::RSA_PKCS1_SHA384),
        "RS512" => rsa(&ring_signature::RSA_PKCS1_SHA512),
        "PS256" => rsa(&ring_signature::RSA_PSS_SHA256),
        "PS384" => rsa(&ring_signature::RSA_PSS_SHA384),
        "PS512" => rsa(&ring_signature::RSA_PSS_SHA512),
        "ES256" => ecdsa(&ring_signature::ECDSA_P256_SHA256_FIXED_SIGNING),
        "ES384" => ecdsa(&ring_signature::ECDSA_P384_SHA384_FIXED_SIGNING),
        "EdDSA" | "Ed25519" => key.and_then(|key| Some(key.ed25519()?.sign(data).as_ref().to_vec())),
        _ => return Err(CryptoError::UnsupportedAlgorithm),
    };
    signature.ok_or(CryptoError::InvalidKey)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use base64::Engine as _;
    use base64::engine::general_purpose::URL_SAFE_NO_PAD;
    use rcgen::{KeyPair, PublicKeyData as _, SigningKey as _};
    use serde_json::json;

    use super::*;

    #[test]
    fn a_key_verifies_in_every_format_and_only_with_its_algorithm() {
        let all = [
            ("ES256", &rcgen::PKCS_ECDSA_P256_SHA256, "P-256"),
            ("ES384", &rcgen::PKCS_ECDSA_P384_SHA384, "P-384"),
            ("EdDSA", &rcgen::PKCS_ED25519, "Ed25519"),
        ];
        for (algorithm, kind, curve) in all {
            let key = KeyPair::generate_for(kind).unwrap();
            let signature = key.sign(b"data").unwrap();
            let point = key.public_key_raw();
            let (x, y) =
                if algorithm == "EdDSA" { (point, &[][..]) } else { point[1..].split_at(point.len() / 2) };
            let jwk = json!({"crv": curve, "x": URL_SAFE_NO_PAD.encode(x), "y": URL_SAFE_NO_PAD.encode(y)});
            for public in [key.subject_public_key_info(), key.public_key_pem().into(), jwk.to_string().into()]
            {
                assert_eq!(verify(algorithm, &public, b"data", &signature), Ok(true), "{algorithm}");
                assert_eq!(verify(algorithm, &public, b"other", &signature), Ok(false));
                assert_eq!(verify("RS256", &public, b"data", &signature), Err(CryptoError::InvalidKey));
                assert_eq!(
                    verify("HS256", &public, b"data", &signature),
                    Err(CryptoError::UnsupportedAlgorithm)
                );
                for end in 0..public.len() / 2 {
                    assert_eq!(
                        verify(algorithm, &public[..end], b"data", &signature),
                        Err(CryptoError::InvalidKey)
                    );
                }
            }
        }
    }

    /// Each entry has algorithms, and a key in the formats that Node.js exports, the last of which is its public part.
    #[test]
    fn a_key_signs_in_every_format_and_only_with_its_algorithms() {
        let all: Vec<(Vec<String>, Vec<String>)> =
            serde_json::from_str(include_str!("testdata/keys.json")).unwrap();
        for (own, formats) in &all {
            let (public, private) = formats.split_last().unwrap();
            let der = x509_parser::pem::parse_x509_pem(private[0].as_bytes()).unwrap().1.contents;
            for key in private.iter().map(String::as_bytes).chain([&der[..]]) {
                for algorithm in all.iter().flat_map(|(algorithms, _)| algorithms) {
                    let signature = sign(algorithm, key, b"data");
                    let verified =
                        signature.and_then(|tag| verify(algorithm, public.as_bytes(), b"data", &tag));
                    let expected =
                        if own.contains(algorithm) { Ok(true) } else { Err(CryptoError::InvalidKey) };
                    assert_eq!(verified, expected, "{algorithm}, {}", String::from_utf8_lossy(key));
                }
                assert_eq!(sign("HS256", key, b"data"), Err(CryptoError::UnsupportedAlgorithm));
                for end in 0..key.len() / 2 {
                    assert_eq!(sign(&own[0], &key[..end], b"data"), Err(CryptoError::InvalidKey));
                }
            }
            assert_eq!(sign(&own[0], public.as_bytes(), b"data"), Err(CryptoError::InvalidKey));
        }
    }

    #[test]
    fn rsa_keys_must_be_strong() {
        let private = include_bytes!("../../../auth/src/testdata/rsa-private.pem");
        let key = ring_signature::RsaKeyPair::from_der(
            &x509_parser::pem::parse_x509_pem(private).unwrap().1.contents,
        );
        let weak = include_bytes!("../../../auth/src/testdata/rsa-1024-public.pem");
        assert_eq!(verify("RS256", weak, b"data", &[0; 128]), Err(CryptoError::InvalidKey));
        let public = include_bytes!("../../../auth/src/testdata/rsa-public.pem");
        let mut signature = [0; 256];
        let random = ring::rand::SystemRandom::new();
        key.unwrap().sign(&ring_signature::RSA_PSS_SHA256, &random, b"data", &mut signature).unwrap();
        assert_eq!(
            ["PS256", "RS256"].map(|name| verify(name, public, b"data", &signature)),
            [Ok(true), Ok(false)]
        );
    }
}

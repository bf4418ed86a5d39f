//! The signature algorithms of tokens (RFC 7518, section 3), mapped to the cryptography library.

#[cfg(aws_lc)]
use aws_lc_rs as native;
use jsonwebtoken::Algorithm::{self, *};
use jsonwebtoken::{DecodingKey, DecodingKeyKind, EncodingKey};
use native::rand::SystemRandom;
use native::signature::{
    EcdsaKeyPair, Ed25519KeyPair, KeyPair as _, RsaKeyPair, RsaParameters, RsaPublicKeyComponents,
    UnparsedPublicKey,
};
use native::{hmac, signature};
#[cfg(not(aws_lc))]
use ring as native;
use rsa::pkcs1::der::Decode as _;
use rsa::{BoxedUint, Pkcs1v15Sign, Pss};
use sha2::{Digest as _, Sha256, Sha384, Sha512};

/// The smallest key of the `RSA_*_2048_8192_*` algorithms.
const MIN_NATIVE_RSA_BITS: usize = 2048;

/// Whether `key` made the signature `tag` of `message`. A key of another algorithm's family verifies nothing.
pub(crate) fn verify(algorithm: Algorithm, key: &DecodingKey, message: &[u8], tag: &[u8]) -> bool {
    let mac = |hash| hmac::verify(&hmac::Key::new(hash, raw_bytes(key)), message, tag).is_ok();
    let curve = |scheme: &'static dyn signature::VerificationAlgorithm| {
        UnparsedPublicKey::new(scheme, raw_bytes(key)).verify(message, tag).is_ok()
    };
    let rsa = |scheme: &'static RsaParameters| match rsa_components(key) {
        Some((n, e)) if rsa_bits(key) < MIN_NATIVE_RSA_BITS => {
            verify_weak_rsa(algorithm, (n, e), message, tag).is_ok()
        }
        Some((n, e)) => RsaPublicKeyComponents { n, e }.verify(scheme, message, tag).is_ok(),
        None => false,
    };
    match algorithm {
        _ if !key.family().algorithms().contains(&algorithm) => false,
        HS256 => mac(hmac::HMAC_SHA256),
        HS384 => mac(hmac::HMAC_SHA384),
        HS512 => mac(hmac::HMAC_SHA512),
        ES256 => curve(&signature::ECDSA_P256_SHA256_FIXED),
        ES384 => curve(&signature::ECDSA_P384_SHA384_FIXED),
        EdDSA => curve(&signature::ED25519),
        RS256 => rsa(&signature::RSA_PKCS1_2048_8192_SHA256),
        RS384 => rsa(&signature::RSA_PKCS1_2048_8192_SHA384),
        RS512 => rsa(&signature::RSA_PKCS1_2048_8192_SHA512),
        PS256 => rsa(&signature::RSA_PSS_2048_8192_SHA256),
        PS384 => rsa(&signature::RSA_PSS_2048_8192_SHA384),
        PS512 => rsa(&signature::RSA_PSS_2048_8192_SHA512),
        _ => false,
    }
}

/// For `allow_weak_keys`. The native libraries accept such keys with only two of the six algorithms.
fn verify_weak_rsa(
    algorithm: Algorithm,
    (n, e): (&[u8], &[u8]),
    message: &[u8],
    tag: &[u8],
) -> rsa::Result<()> {
    let key = rsa::PublicKey::new(BoxedUint::from_be_slice_vartime(n), BoxedUint::from_be_slice_vartime(e))?;
    match algorithm {
        RS256 => key.verify(Pkcs1v15Sign::new::<Sha256>(), &Sha256::digest(message), tag),
        RS384 => key.verify(Pkcs1v15Sign::new::<Sha384>(), &Sha384::digest(message), tag),
        RS512 => key.verify(Pkcs1v15Sign::new::<Sha512>(), &Sha512::digest(message), tag),
        PS256 => key.verify(Pss::<Sha256>::new(), &Sha256::digest(message), tag),
        PS384 => key.verify(Pss::<Sha384>::new(), &Sha384::digest(message), tag),
        PS512 => key.verify(Pss::<Sha512>::new(), &Sha512::digest(message), tag),
        _ => Err(rsa::Error::Verification),
    }
}

/// Whether this is an elliptic curve key in compressed form (SEC 1, section 2.3.3), and the library cannot read that.
pub(crate) fn is_unreadable_point(key: &DecodingKey) -> bool {
    !cfg!(aws_lc) && matches!(raw_bytes(key), [2 | 3, ..])
}

/// Returns the bytes of a secret, a curve point or a DER-encoded key. An RSA key from a JWK has only
/// [components](rsa_components), so its bytes are empty.
pub(crate) fn raw_bytes(key: &DecodingKey) -> &[u8] {
    key.try_get_as_bytes().unwrap_or_default()
}

/// The modulus and the exponent of an RSA key, without the leading zeros that some issuers publish.
pub(crate) fn rsa_components(key: &DecodingKey) -> Option<(&[u8], &[u8])> {
    fn trimmed(number: &[u8]) -> &[u8] {
        &number[number.iter().take_while(|byte| **byte == 0).count()..]
    }
    match key.kind() {
        DecodingKeyKind::RsaModulusExponent { n, e } => Some((trimmed(n), trimmed(e))),
        DecodingKeyKind::SecretOrDer(der) => {
            let key = rsa::pkcs1::RsaPublicKeyRef::from_der(der).ok()?;
            Some((key.modulus.as_bytes(), key.public_exponent.as_bytes()))
        }
    }
}

/// The length of an RSA key's modulus. Returns 0 for any other key.
pub(crate) fn rsa_bits(key: &DecodingKey) -> usize {
    let (significant, _) = rsa_components(key).unwrap_or_default();
    significant.first().map_or(0, |first| significant.len() * 8 - first.leading_zeros() as usize)
}

/// Signs `message`. Returns `None` if the key does not fit the algorithm.
pub(crate) fn sign(algorithm: Algorithm, key: &EncodingKey, message: &[u8]) -> Option<Vec<u8>> {
    let mac = |hash| Some(hmac::sign(&hmac::Key::new(hash, key.as_bytes()), message).as_ref().to_vec());
    let rsa = |padding: &'static dyn signature::RsaEncoding| {
        let mut tag = vec![0; rsa_bits(&public_key(algorithm, key)?).div_ceil(8)];
        RsaKeyPair::from_der(key.as_bytes())
            .ok()?
            .sign(padding, &SystemRandom::new(), message, &mut tag)
            .ok()?;
        Some(tag)
    };
    match algorithm {
        HS256 => mac(hmac::HMAC_SHA256),
        HS384 => mac(hmac::HMAC_SHA384),
        HS512 => mac(hmac::HMAC_SHA512),
        ES256 | ES384 => {
            Some(ecdsa_pair(algorithm, key)?.sign(&SystemRandom::new(), message).ok()?.as_ref().to_vec())
        }
        EdDSA => Some(ed25519_pair(key)?.sign(message).as_ref().to_vec()),
        RS256 => rsa(&signature::RSA_PKCS1_SHA256),
        RS384 => rsa(&signature::RSA_PKCS1_SHA384),
        RS512 => rsa(&signature::RSA_PKCS1_SHA512),
        _ => None,
    }
}

/// The public half of a private key, if it fits the algorithm.
pub(crate) fn public_key(algorithm: Algorithm, key: &EncodingKey) -> Option<DecodingKey> {
    match algorithm {
        ES256 | ES384 => Some(DecodingKey::from_ec_der(ecdsa_pair(algorithm, key)?.public_key().as_ref())),
        EdDSA => Some(DecodingKey::from_ed_der(ed25519_pair(key)?.public_key().as_ref())),
        RS256 | RS384 | RS512 | PS256 | PS384 | PS512 => {
            let key = rsa::pkcs1::RsaPrivateKeyRef::from_der(key.as_bytes()).ok()?;
            Some(DecodingKey::from_rsa_raw_components(key.modulus.as_bytes(), key.public_exponent.as_bytes()))
        }
        _ => None,
    }
}

fn ecdsa_pair(algorithm: Algorithm, key: &EncodingKey) -> Option<EcdsaKeyPair> {
    let scheme = match algorithm {
        ES256 => &signature::ECDSA_P256_SHA256_FIXED_SIGNING,
        _ => &signature::ECDSA_P384_SHA384_FIXED_SIGNING,
    };
    EcdsaKeyPair::from_pkcs8(
        scheme,
        key.as_bytes(),
        #[cfg(not(aws_lc))]
        &SystemRandom::new(),
    )
    .ok()
}

/// "Unchecked", because OpenSSL leaves the public key out of the file.
fn ed25519_pair(key: &EncodingKey) -> Option<Ed25519KeyPair> {
    Ed25519KeyPair::from_pkcs8_maybe_unchecked(key.as_bytes()).ok()
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use base64::Engine as _;
    use base64::engine::general_purpose::URL_SAFE_NO_PAD;

    use super::*;

    /// The file holds a 1024-bit key and its signatures of "message", from `openssl dgst -sign`.
    #[test]
    fn a_weak_key_verifies_every_rsa_algorithm() {
        let file: serde_json::Value =
            serde_json::from_str(include_str!("testdata/rsa-1024-signatures.json")).unwrap();
        let key = DecodingKey::from_rsa_pem(file["key"].as_str().unwrap().as_bytes()).unwrap();
        for algorithm in [RS256, RS384, RS512, PS256, PS384] {
            let tag = URL_SAFE_NO_PAD.decode(file[format!("{algorithm:?}")].as_str().unwrap()).unwrap();
            assert!(verify(algorithm, &key, b"message", &tag), "{algorithm:?}");
            assert!(!verify(algorithm, &key, b"another", &tag), "{algorithm:?}");
        }
    }

    #[test]
    fn a_modulus_may_have_leading_zeros() {
        let private = EncodingKey::from_rsa_pem(include_bytes!("testdata/rsa-private.pem")).unwrap();
        let public = public_key(RS256, &private).unwrap();
        let (n, e) = rsa_components(&public).unwrap();
        let padded = DecodingKey::from_rsa_raw_components(&[&[0], n].concat(), e);
        assert!(verify(RS256, &padded, b"message", &sign(RS256, &private, b"message").unwrap()));
    }

    #[test]
    fn a_public_key_is_no_secret() {
        let public = DecodingKey::from_ec_pem(include_bytes!("testdata/ec-public.pem")).unwrap();
        let forged = sign(HS256, &EncodingKey::from_secret(raw_bytes(&public)).unwrap(), b"message").unwrap();
        assert!(!verify(HS256, &public, b"message", &forged));
    }
}

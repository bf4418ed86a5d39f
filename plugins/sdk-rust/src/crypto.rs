//! Digests, signatures and encryption in the node, which is faster than WebAssembly.
//!
//! `hash` is `SHA-256`, `SHA-384`, `SHA-512` or `SHA-1`. The mock node has no algorithms: use `piko plugin test`.

pub use crate::bindings::piko::plugin::crypto::CryptoError;
use crate::sys;

/// Returns the digest of `data`.
pub fn digest(hash: &str, data: &[u8]) -> Result<Vec<u8>, CryptoError> {
    sys::crypto::digest(hash, data)
}

/// Returns the HMAC of `data`.
pub fn hmac(hash: &str, key: &[u8], data: &[u8]) -> Result<Vec<u8>, CryptoError> {
    sys::crypto::hmac(hash, key, data)
}

/// Checks an HMAC in constant time.
pub fn verify_hmac(hash: &str, key: &[u8], data: &[u8], tag: &[u8]) -> Result<bool, CryptoError> {
    sys::crypto::verify_hmac(hash, key, data, tag)
}

/// Checks a signature. `algorithm` is a JOSE name such as `RS256`, `PS256`, `ES256` or `EdDSA`. `key` is a JWK, or a
/// `SubjectPublicKeyInfo` in DER or PEM.
pub fn verify(algorithm: &str, key: &[u8], data: &[u8], signature: &[u8]) -> Result<bool, CryptoError> {
    sys::crypto::verify(algorithm, key, data, signature)
}

/// Signs `data` with an algorithm of [`verify`]. `key` is a private JWK, or an unencrypted PKCS #8, PKCS #1 or SEC 1
/// key in DER or PEM. An ECDSA signature is `r || s`, as in a JWT.
pub fn sign(algorithm: &str, key: &[u8], data: &[u8]) -> Result<Vec<u8>, CryptoError> {
    sys::crypto::sign(algorithm, key, data)
}

/// Encrypts `data` with AES-GCM, and authenticates it together with `aad`. `algorithm` is `A128GCM` or `A256GCM`, with
/// a key of 16 or 32 bytes. `nonce` has 12 bytes, and must never be used twice with one key. The tag of 16 bytes
/// follows the ciphertext. Needs Piko 0.7.
pub fn encrypt(
    algorithm: &str,
    key: &[u8],
    nonce: &[u8],
    aad: &[u8],
    data: &[u8],
) -> Result<Vec<u8>, CryptoError> {
    sys::crypto::encrypt(algorithm, key, nonce, aad, data)
}

/// Decrypts the output of [`encrypt`]. Returns `None` if the data is not authentic. Needs Piko 0.7.
pub fn decrypt(
    algorithm: &str,
    key: &[u8],
    nonce: &[u8],
    aad: &[u8],
    data: &[u8],
) -> Result<Option<Vec<u8>>, CryptoError> {
    sys::crypto::decrypt(algorithm, key, nonce, aad, data)
}

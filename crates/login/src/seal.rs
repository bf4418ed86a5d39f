//! Authenticated encryption of the values that browsers carry between nodes.

use std::io::{Read as _, Write as _};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use flate2::Compression;
use flate2::read::DeflateDecoder;
use flate2::write::DeflateEncoder;
use piko_units::unix_time;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use ring::digest::{SHA256, digest};
use ring::hmac;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::LoginError;

const SALT_LEN: usize = 24;
/// Length of the random prefix of a sealed value, in characters.
pub(crate) const SALT_CHARS: usize = SALT_LEN / 3 * 4;

/// Precedes compressed JSON.
const COMPRESSED: u8 = 0;

/// Seconds since the Unix epoch.
pub(crate) fn now() -> u64 {
    unix_time().as_secs()
}

/// SHA-256, as URL-safe text.
pub(crate) fn hash(text: &str) -> String {
    URL_SAFE_NO_PAD.encode(digest(&SHA256, text.as_bytes()))
}

/// What a value is for. It opens only for the same purpose and origin.
#[derive(Clone, Copy)]
pub(crate) enum Purpose<'a> {
    /// Opened on the callback's host, so the origin is part of the value.
    State,
    Handover(&'a str),
    Session(&'a str),
}

impl Purpose<'_> {
    fn aad(self) -> Aad<String> {
        Aad::from(match self {
            Purpose::State => "state".to_owned(),
            Purpose::Handover(origin) => format!("handover {origin}"),
            Purpose::Session(origin) => format!("session {origin}"),
        })
    }
}

/// Seals and opens the values of one login.
#[derive(Clone)]
pub(crate) struct Sealer {
    key: hmac::Key,
    /// It only opens.
    accepted: Option<hmac::Key>,
}

impl Sealer {
    /// Derives a key that is specific to `context`.
    pub(crate) fn new(key: &[u8; 32], context: &[&str]) -> Sealer {
        let mut derived = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, key));
        derived.update(b"piko login v1");
        for part in context {
            derived.update(&(part.len() as u64).to_be_bytes());
            derived.update(part.as_bytes());
        }
        Sealer { key: hmac::Key::new(hmac::HMAC_SHA256, derived.sign().as_ref()), accepted: None }
    }

    /// Also opens what `other` seals.
    pub(crate) fn accept(&mut self, other: Sealer) {
        self.accepted = Some(other.key);
    }

    /// Returns URL-safe text that opens before the Unix time `expires`.
    pub(crate) fn seal<T: Serialize>(
        &self,
        purpose: Purpose<'_>,
        expires: u64,
        value: &T,
    ) -> Result<String, LoginError> {
        self.encrypt(purpose, serde_json::to_vec(&(expires, value)).ok())
    }

    /// Like [`Sealer::seal`], for a large value that clients cannot choose a part of.
    pub(crate) fn seal_compressed<T: Serialize>(
        &self,
        purpose: Purpose<'_>,
        expires: u64,
        value: &T,
    ) -> Result<String, LoginError> {
        let compress = || {
            let mut encoder = DeflateEncoder::new(vec![COMPRESSED], Compression::best());
            encoder.write_all(&serde_json::to_vec(&(expires, value)).ok()?).ok()?;
            encoder.finish().ok()
        };
        self.encrypt(purpose, compress())
    }

    fn encrypt(&self, purpose: Purpose<'_>, data: Option<Vec<u8>>) -> Result<String, LoginError> {
        let salt: [u8; SALT_LEN] = rand::random();
        let sealed = data.and_then(|mut data| {
            let (key, nonce) = message_key(&self.key, &salt)?;
            key.seal_in_place_append_tag(nonce, purpose.aad(), &mut data).ok()?;
            Some(URL_SAFE_NO_PAD.encode([salt.as_slice(), data.as_slice()].concat()))
        });
        sealed.ok_or_else(|| LoginError::invalid("cannot encrypt the login state"))
    }

    /// Returns `None` if the value is forged, expired, or sealed for something else.
    pub(crate) fn open<T: DeserializeOwned>(&self, purpose: Purpose<'_>, text: &str, now: u64) -> Option<T> {
        let plain =
            decrypt(&self.key, purpose, text).or_else(|| decrypt(self.accepted.as_ref()?, purpose, text))?;
        let mut inflated = Vec::new();
        let json = match &*plain {
            [COMPRESSED, compressed @ ..] => {
                DeflateDecoder::new(compressed).read_to_end(&mut inflated).ok()?;
                &inflated
            }
            json => json,
        };
        let (expires, value): (u64, T) = serde_json::from_slice(json).ok()?;
        (now < expires).then_some(value)
    }

    /// The same value under the current key, if it is sealed with the accepted one.
    pub(crate) fn reseal(&self, purpose: Purpose<'_>, text: &str) -> Option<String> {
        self.encrypt(purpose, Some(decrypt(self.accepted.as_ref()?, purpose, text)?)).ok()
    }
}

fn decrypt(key: &hmac::Key, purpose: Purpose<'_>, text: &str) -> Option<Vec<u8>> {
    let mut bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
    let (salt, data) = bytes.split_at_mut_checked(SALT_LEN)?;
    let (key, nonce) = message_key(key, salt)?;
    Some(key.open_in_place(nonce, purpose.aad(), data).ok()?.to_vec())
}

/// Anyone can make a node seal a value, so random 96-bit nonces under one key could repeat. Each message gets its own
/// key instead.
fn message_key(key: &hmac::Key, salt: &[u8]) -> Option<(LessSafeKey, Nonce)> {
    let key = UnboundKey::new(&CHACHA20_POLY1305, hmac::sign(key, salt).as_ref()).ok()?;
    Some((LessSafeKey::new(key), Nonce::assume_unique_for_key([0; 12])))
}

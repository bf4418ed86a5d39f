//! Each provider's signature format.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use hmac::{Hmac, KeyInit as _};
use piko_plugin_sdk::{Request, Result};
use serde::Deserialize;
use sha2::Sha256;

/// The most signatures that are checked for one request. Senders list one per active key, and the limit bounds the work
/// that a client can cause.
const MAX_SIGNATURES: usize = 8;

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Provider {
    Github,
    Stripe,
    Slack,
    /// Any sender that follows the Standard Webhooks specification.
    Standard,
}

/// The signatures in a request's headers and what they cover, not yet verified.
pub(crate) struct Signed {
    /// The text that is signed before the body.
    pub prefix: String,
    /// The signed timestamp in seconds since 1970, if the provider has one.
    pub timestamp: Option<u64>,
    pub signatures: Vec<Vec<u8>>,
}

impl Provider {
    /// Derives the HMAC key from a secret. `name` is the secret's name, for errors.
    pub(crate) fn key(self, name: &str, secret: &str) -> Result<Hmac<Sha256>> {
        let key = match self {
            Provider::Standard => BASE64_STANDARD
                .decode(secret.strip_prefix("whsec_").unwrap_or(secret))
                .ok()
                .filter(|key| !key.is_empty())
                .ok_or_else(|| format!("secrets.{name}: expected whsec_ followed by base64"))?,
            Provider::Github | Provider::Stripe | Provider::Slack => secret.into(),
        };
        Ok(Hmac::new_from_slice(&key).map_err(|_| format!("secrets.{name}: invalid length"))?)
    }

    /// Reads the provider's signature headers. Returns `None` if they are missing or malformed.
    pub(crate) fn parse(self, request: &Request) -> Option<Signed> {
        let signed = match self {
            Provider::Github => parse_github(request)?,
            Provider::Stripe => parse_stripe(request)?,
            Provider::Slack => parse_slack(request)?,
            Provider::Standard => parse_standard(request)?,
        };
        if signed.signatures.is_empty() { None } else { Some(signed) }
    }
}

fn parse_github(request: &Request) -> Option<Signed> {
    let header = request.header("x-hub-signature-256")?;
    Some(Signed {
        prefix: String::new(),
        timestamp: None,
        signatures: signatures(&header, ',', "sha256=", from_hex),
    })
}

fn parse_stripe(request: &Request) -> Option<Signed> {
    let header = request.header("stripe-signature")?;
    let time = header.split(',').find_map(|item| item.trim().strip_prefix("t="))?;
    Some(Signed {
        prefix: format!("{time}."),
        timestamp: Some(time.parse().ok()?),
        signatures: signatures(&header, ',', "v1=", from_hex),
    })
}

fn parse_slack(request: &Request) -> Option<Signed> {
    let time = request.header("x-slack-request-timestamp")?;
    let header = request.header("x-slack-signature")?;
    Some(Signed {
        prefix: format!("v0:{time}:"),
        timestamp: Some(time.parse().ok()?),
        signatures: signatures(&header, ',', "v0=", from_hex),
    })
}

fn parse_standard(request: &Request) -> Option<Signed> {
    // Svix, where the standard comes from, has its own prefix for the header names.
    let prefix = if request.header("webhook-id").is_some() { "webhook" } else { "svix" };
    let part = |name: &str| request.header(&format!("{prefix}-{name}"));
    let id = part("id")?;
    let time = part("timestamp")?;
    let header = part("signature")?;
    Some(Signed {
        prefix: format!("{id}.{time}."),
        timestamp: Some(time.parse().ok()?),
        signatures: signatures(&header, ' ', "v1,", from_base64),
    })
}

/// Decodes the items of a list that start with `scheme`.
fn signatures(
    list: &str,
    separator: char,
    scheme: &str,
    decode: fn(&str) -> Option<Vec<u8>>,
) -> Vec<Vec<u8>> {
    let items = list.split(separator).filter_map(|item| item.trim().strip_prefix(scheme));
    items.take(MAX_SIGNATURES).filter_map(decode).collect()
}

fn from_hex(text: &str) -> Option<Vec<u8>> {
    hex::decode(text).ok()
}

fn from_base64(text: &str) -> Option<Vec<u8>> {
    BASE64_STANDARD.decode(text).ok()
}

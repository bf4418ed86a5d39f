//! Each provider's signature format.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use hmac::{Hmac, KeyInit as _};
use piko_plugin_sdk::{Request, Result};
use serde::Deserialize;
use sha2::Sha256;

/// Senders list one signature per active key. The limit bounds the work that a client can cause.
const MAX_SIGNATURES: usize = 8;

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Provider {
    Github,
    Stripe,
    Slack,
    /// Standard Webhooks.
    Standard,
}

/// What a request's headers claim.
pub(crate) struct Signed {
    /// The text that is signed before the body.
    pub prefix: String,
    /// Seconds since 1970, if the provider signs a timestamp.
    pub timestamp: Option<u64>,
    pub signatures: Vec<Vec<u8>>,
}

impl Provider {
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

    pub(crate) fn parse(self, request: &Request) -> Option<Signed> {
        let from_hex = |text: &str| hex::decode(text).ok();
        let (prefix, timestamp, signatures) = match self {
            Provider::Github => {
                let header = request.header("x-hub-signature-256")?;
                (String::new(), None, signatures(&header, ',', "sha256=", from_hex))
            }
            Provider::Stripe => {
                let header = request.header("stripe-signature")?;
                let time = header.split(',').find_map(|item| item.trim().strip_prefix("t="))?;
                (format!("{time}."), Some(time.parse().ok()?), signatures(&header, ',', "v1=", from_hex))
            }
            Provider::Slack => {
                let time = request.header("x-slack-request-timestamp")?;
                let header = request.header("x-slack-signature")?;
                (format!("v0:{time}:"), Some(time.parse().ok()?), signatures(&header, ',', "v0=", from_hex))
            }
            Provider::Standard => {
                // Svix, where the standard comes from, has its own prefix.
                let prefix = if request.header("webhook-id").is_some() { "webhook" } else { "svix" };
                let part = |name: &str| request.header(&format!("{prefix}-{name}"));
                let id = part("id")?;
                let time = part("timestamp")?;
                let header = part("signature")?;
                let listed = signatures(&header, ' ', "v1,", |text| BASE64_STANDARD.decode(text).ok());
                (format!("{id}.{time}."), Some(time.parse().ok()?), listed)
            }
        };
        (!signatures.is_empty()).then_some(Signed { prefix, timestamp, signatures })
    }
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

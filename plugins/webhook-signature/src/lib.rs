//! Verification of HMAC-SHA256 webhook signatures.

mod provider;

use std::time::Duration;

use hmac::{Hmac, Mac as _};
use piko_plugin_sdk::{
    Config, Plugin, Protocol, Request, Response, Result, Verdict, clock, config, metrics, plugin, secrets,
};
use provider::{Provider, Signed};
use serde::Deserialize;
use sha2::Sha256;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Settings {
    provider: Provider,
    /// How far a signed timestamp may be from the node's clock, in either direction.
    #[serde(default = "default_tolerance", deserialize_with = "config::duration")]
    tolerance: Duration,
}

fn default_tolerance() -> Duration {
    Duration::from_secs(300)
}

struct WebhookSignature {
    settings: Settings,
    /// The current key, and the previous one during a rotation.
    keys: Vec<Hmac<Sha256>>,
}

#[plugin]
impl Plugin for WebhookSignature {
    fn new(config: &Config) -> Result<Self> {
        let settings: Settings = config.parse()?;
        let mut keys = vec![settings.provider.key("signing_key", &secrets::require("signing_key")?)?];
        if let Some(previous) = secrets::optional("previous_signing_key")? {
            keys.push(settings.provider.key("previous_signing_key", &previous)?);
        }
        Ok(WebhookSignature { settings, keys })
    }

    /// Rejects what it can before the node buffers the body.
    fn on_request(&self, request: &Request) -> Result<Verdict> {
        match self.signed(request) {
            Ok(_) => Ok(Verdict::ReadBody),
            Err(reason) => Ok(reject(reason)),
        }
    }

    fn on_request_body(&self, request: &Request, body: &[u8]) -> Result<Verdict> {
        let signed = match self.signed(request) {
            Ok(signed) => signed,
            Err(reason) => return Ok(reject(reason)),
        };
        let matches = |key: &Hmac<Sha256>| {
            let mac = key.clone().chain_update(&signed.prefix).chain_update(body);
            // `verify_slice` compares in constant time.
            signed.signatures.iter().any(|signature| mac.clone().verify_slice(signature).is_ok())
        };
        if !self.keys.iter().any(matches) {
            return Ok(reject("the signature does not match\n"));
        }
        metrics::add("verified", 1);
        Ok(Verdict::Next)
    }
}

impl WebhookSignature {
    /// Parses the signature headers and checks the replay window.
    fn signed(&self, request: &Request) -> Result<Signed, &'static str> {
        // A signature covers a body, and says nothing about the bytes of a connection or a WebSocket.
        if request.protocol() != Protocol::Http
            || request.header_bytes("upgrade").is_some_and(|to| to != b"h2c")
        {
            return Err("only webhook requests are accepted\n");
        }
        let signed =
            self.settings.provider.parse(request).ok_or("the signature is missing or malformed\n")?;
        let now = clock::unix_time().as_secs();
        let tolerance = self.settings.tolerance.as_secs();
        if signed.timestamp.is_some_and(|timestamp| timestamp.abs_diff(now) > tolerance) {
            return Err("the timestamp is outside the tolerance\n");
        }
        Ok(signed)
    }
}

fn reject(reason: &str) -> Verdict {
    metrics::add("rejected", 1);
    Response::text(401, reason).into()
}

#[cfg(test)]
mod tests;

//! Access control by signed, expiring URLs.
//!
//! A signed URL looks like `/file?x=1&expires=1767225600&signature=HEX`. The signature is the HMAC-SHA256 of everything
//! before `&signature=`.

use hmac::{Hmac, KeyInit as _, Mac as _};
use piko_plugin::{Plugin, Request, Verdict, clock, config, plugin, respond};
use serde::Deserialize;
use sha2::Sha256;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SignedUrl {
    /// Secrets of at least 16 bytes. Any of them is accepted, which allows rotation.
    secrets: Vec<String>,
}

#[derive(Debug, PartialEq, Eq)]
enum Refusal {
    Unsigned,
    Forged,
    Expired,
}

impl SignedUrl {
    fn check(self) -> Result<Self, String> {
        match self.secrets.iter().position(|secret| secret.len() < 16) {
            Some(index) => Err(format!("secrets[{index}]: has fewer than 16 characters")),
            None if self.secrets.is_empty() => Err("secrets: has none, so nobody could pass".into()),
            None => Ok(self),
        }
    }

    fn verify(&self, target: &str, now_s: u64) -> Result<(), Refusal> {
        let (signed, signature) = target.rsplit_once("&signature=").ok_or(Refusal::Unsigned)?;
        let (_, query) = signed.split_once('?').ok_or(Refusal::Unsigned)?;
        let (_, expires) = query.rsplit_once("expires=").ok_or(Refusal::Unsigned)?;
        let signature = hex::decode(signature).map_err(|_| Refusal::Forged)?;
        let is_authentic = self.secrets.iter().any(|secret| {
            // HMAC accepts keys of any length (RFC 2104). The comparison runs in constant time.
            Hmac::<Sha256>::new_from_slice(secret.as_bytes())
                .is_ok_and(|mac| mac.chain_update(signed).verify_slice(&signature).is_ok())
        });
        if !is_authentic {
            return Err(Refusal::Forged);
        }
        // `expires` must be the last signed parameter; earlier occurrences are ignored.
        let expires: u64 = expires.parse().map_err(|_| Refusal::Forged)?;
        if now_s < expires { Ok(()) } else { Err(Refusal::Expired) }
    }
}

impl Plugin for SignedUrl {
    fn new(text: &str) -> Result<Self, String> {
        config::<SignedUrl>(text)?.check()
    }

    fn on_request(&self, request: &Request) -> Verdict {
        match self.verify(&request.path_with_query(), clock::wall_ms() / 1000) {
            Ok(()) => Verdict::Next,
            Err(Refusal::Unsigned) => respond(403, "this link is not signed\n"),
            Err(Refusal::Forged) => respond(403, "the signature of this link is wrong\n"),
            Err(Refusal::Expired) => respond(403, "this link has expired\n"),
        }
    }
}

plugin!(SignedUrl);

#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: &str = "0123456789abcdef";

    fn sign(target: &str) -> String {
        let mac = Hmac::<Sha256>::new_from_slice(SECRET.as_bytes()).expect("any length");
        format!("{target}&signature={}", hex::encode(mac.chain_update(target).finalize().into_bytes()))
    }

    #[test]
    fn only_signed_unexpired_urls_pass() {
        let config = format!(r#"{{"secrets":["another-secret-x","{SECRET}"]}}"#);
        let plugin = config_of(&config).expect("fine");
        let good = sign("/f?x=1&expires=100");
        assert_eq!(plugin.verify(&good, 99), Ok(()));
        assert_eq!(plugin.verify(&good, 100), Err(Refusal::Expired));
        assert_eq!(plugin.verify(&good.replace("x=1", "x=2"), 99), Err(Refusal::Forged));
        assert_eq!(plugin.verify(&good.replace("/f", "/g"), 99), Err(Refusal::Forged));
        assert_eq!(plugin.verify("/f", 99), Err(Refusal::Unsigned));
        assert_eq!(plugin.verify("/f?expires=100&signature=zz", 99), Err(Refusal::Forged));
        assert_eq!(plugin.verify(&sign("/f?expires=soon"), 99), Err(Refusal::Forged));
        assert_eq!(plugin.verify(&format!("{good}0"), 99), Err(Refusal::Forged));
    }

    fn config_of(text: &str) -> Result<SignedUrl, String> {
        config::<SignedUrl>(text)?.check()
    }

    #[test]
    fn weak_secrets_are_refused() {
        assert!(config_of(r#"{"secrets":["short"]}"#).is_err());
        assert!(config_of(r#"{"secrets":[]}"#).is_err());
    }
}

//! The `events` section: webhooks that receive the cluster's events.

use std::path::PathBuf;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use http::Uri;
use piko_net::tls::ClientTlsConfig;
use piko_units::file::read_secret;
use piko_units::{HumanDuration, Invalid, Secret};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use url::Url;

/// The shortest signing key in bytes. A shorter one could be guessed offline from a single delivery.
const MIN_KEY_LEN: usize = 16;
const PREFIX: &str = "whsec_";

/// Event delivery.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct EventsConfig {
    /// Receivers of signed events: `{url, secret_file}`. Use the same list on every node.
    pub webhooks: Vec<WebhookConfig>,
}

/// A receiver of events, in the Standard Webhooks format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct WebhookConfig {
    /// The `http` or `https` URL that receives a POST for each event. Credentials in it are sent as basic auth.
    pub url: Secret,
    /// The signing key, at least 16 bytes: `whsec_` followed by base64, or any other text, which is used as is.
    pub secret: Secret,
    /// A file that contains `secret`. It is read at startup and on reload.
    pub secret_file: Option<PathBuf>,
    /// The event types to deliver. Empty: all.
    pub types: Vec<EventType>,
    /// Timeout for one delivery attempt.
    pub timeout: HumanDuration,
    /// TLS for an `https` URL.
    pub tls: ClientTlsConfig,
}

/// The type of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum EventType {
    /// An endpoint has its first upstream in the cluster.
    #[serde(rename = "endpoint.online")]
    EndpointOnline,
    /// An endpoint has lost its last upstream in the cluster.
    #[serde(rename = "endpoint.offline")]
    EndpointOffline,
    /// An agent has opened a tunnel.
    #[serde(rename = "agent.connected")]
    AgentConnected,
    /// An agent's tunnel has closed.
    #[serde(rename = "agent.disconnected")]
    AgentDisconnected,
    /// A token or a subject has been revoked.
    #[serde(rename = "token.revoked")]
    TokenRevoked,
    /// A certificate has been obtained or renewed by ACME.
    #[serde(rename = "certificate.issued")]
    CertificateIssued,
    /// An ACME order has failed and will be retried.
    #[serde(rename = "certificate.failed")]
    CertificateFailed,
}

impl EventType {
    pub(crate) const ALL: [EventType; 7] = [
        EventType::EndpointOnline,
        EventType::EndpointOffline,
        EventType::AgentConnected,
        EventType::AgentDisconnected,
        EventType::TokenRevoked,
        EventType::CertificateIssued,
        EventType::CertificateFailed,
    ];

    pub(crate) fn as_str(self) -> &'static str {
        match self {
            EventType::EndpointOnline => "endpoint.online",
            EventType::EndpointOffline => "endpoint.offline",
            EventType::AgentConnected => "agent.connected",
            EventType::AgentDisconnected => "agent.disconnected",
            EventType::TokenRevoked => "token.revoked",
            EventType::CertificateIssued => "certificate.issued",
            EventType::CertificateFailed => "certificate.failed",
        }
    }

    /// Whether a filter selects the type `name`. An empty filter selects all types.
    pub(crate) fn selects(filter: &[EventType], name: &str) -> bool {
        filter.is_empty() || filter.iter().any(|kind| kind.as_str() == name)
    }
}

impl Default for WebhookConfig {
    fn default() -> Self {
        WebhookConfig {
            url: Secret::default(),
            secret: Secret::default(),
            secret_file: None,
            types: Vec::new(),
            timeout: HumanDuration::secs(15),
            tls: ClientTlsConfig::default(),
        }
    }
}

impl EventsConfig {
    pub(crate) fn validate(&self, key: &str) -> Result<(), Invalid> {
        for (i, webhook) in self.webhooks.iter().enumerate() {
            let key = format!("{key}.webhooks[{i}]");
            webhook.validate(&key)?;
            if self.webhooks[..i].iter().any(|earlier| earlier.url.expose() == webhook.url.expose()) {
                let message = "another webhook has the same URL; list all types in one entry";
                return Err(Invalid::new(format!("{key}.url"), message));
            }
        }
        Ok(())
    }

    pub(super) fn warnings(&self) -> impl Iterator<Item = String> {
        let is_text = |webhook: &WebhookConfig| {
            webhook.load_secret().is_ok_and(|secret| !secret.expose().starts_with(PREFIX))
        };
        self.webhooks.iter().enumerate().filter(move |(_, webhook)| is_text(webhook)).map(|(i, _)| {
            format!(
                "events.webhooks[{i}]: the secret lacks {PREFIX}, so its text is the key, but Standard Webhooks \
                 libraries decode it as base64 and would reject every event; put {PREFIX} before a base64 secret"
            )
        })
    }
}

impl WebhookConfig {
    fn validate(&self, key: &str) -> Result<(), Invalid> {
        self.uri().map_err(|message| Invalid::new(format!("{key}.url"), message))?;
        if self.secret.is_empty() == self.secret_file.is_none() {
            return Err(Invalid::new(key, "set exactly one of secret and secret_file"));
        }
        if !self.secret.is_empty() {
            signing_key(self.secret.expose())
                .map_err(|message| Invalid::new(format!("{key}.secret"), message))?;
        }
        if self.timeout.get().is_zero() || self.timeout > HumanDuration::secs(60) {
            return Err(Invalid::new(format!("{key}.timeout"), "must be more than 0 and at most 60s"));
        }
        self.tls.validate(&format!("{key}.tls"))
    }

    /// Parses the URL. The error does not quote it, since it may contain credentials.
    pub(crate) fn uri(&self) -> Result<Uri, &'static str> {
        let url = Url::parse(self.url.expose()).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
        url.and_then(|url| url.as_str().parse().ok())
            .ok_or("invalid URL; write it like https://example.com/piko")
    }

    /// Returns the signing key, reading `secret_file` if it is set.
    pub(crate) fn load_key(&self) -> Result<Vec<u8>, String> {
        let key = self
            .secret_file
            .as_ref()
            .map_or("secret".into(), |path| format!("secret_file: {}", path.display()));
        let secret = self.load_secret().map_err(|error| format!("{key}: {error}"))?;
        signing_key(secret.expose()).map_err(|message| format!("{key}: {message}"))
    }

    fn load_secret(&self) -> std::io::Result<Secret> {
        self.secret_file.as_ref().map_or(Ok(self.secret.clone()), |path| read_secret(path).map(Secret::from))
    }
}

fn signing_key(secret: &str) -> Result<Vec<u8>, &'static str> {
    let key = match secret.strip_prefix(PREFIX) {
        Some(encoded) => STANDARD_NO_PAD
            .decode(encoded.trim_end_matches('='))
            .map_err(|_| "whsec_ must be followed by base64")?,
        None => secret.as_bytes().to_vec(),
    };
    if key.len() < MIN_KEY_LEN {
        return Err("must have at least 16 bytes; generate one with: echo whsec_$(openssl rand -base64 32)");
    }
    Ok(key)
}

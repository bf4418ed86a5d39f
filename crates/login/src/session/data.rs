//! The content of a session cookie.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::claims::Profile;
use crate::seal::now;

/// How soon a refresh is repeated if the provider was unavailable.
pub(super) const RETRY_DELAY: Duration = Duration::from_secs(5);

/// A logged-in user. Times are Unix seconds.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Session {
    pub(crate) created: u64,
    pub(crate) profile: Profile,
    /// The hint for RP-initiated logout. Omitted from large sessions.
    pub(crate) id_token: Option<String>,
    pub(crate) refresh: Option<Refresh>,
}

impl Session {
    pub(crate) fn subject(&self) -> Option<&str> {
        self.profile.claims.get("sub")?.as_str()
    }

    /// Whether the claims have outlived their access token, and so admit no request.
    pub(crate) fn is_stale(&self, now: u64) -> bool {
        self.refresh.as_ref().is_some_and(|refresh| now >= refresh.expires)
    }

    /// The session after a refresh that got `tokens`, which may be rotated, but no claims. The old claims keep their expiry.
    pub(crate) fn with_tokens(&self, tokens: Option<Refresh>) -> Session {
        let retry_at = now() + RETRY_DELAY.as_secs();
        let both = tokens.zip(self.refresh.as_ref());
        let refresh =
            both.map(|(new, old)| Refresh { issued: old.issued, expires: old.expires, retry_at, ..new });
        Session { refresh, ..self.clone() }
    }
}

/// A refresh token, and the validity of the access token that came with it.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Refresh {
    pub(crate) token: String,
    pub(crate) issued: u64,
    pub(crate) expires: u64,
    /// No refresh is due before this time.
    #[serde(default)]
    pub(crate) retry_at: u64,
    /// For GitHub, where `token` is the access token, if that expires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) renewal: Option<Renewal>,
}

/// The means to replace an expiring access token.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Renewal {
    pub(crate) refresh_token: String,
    /// The expiry of the access token.
    pub(crate) expires: u64,
}

impl Refresh {
    /// For an access token that was just issued, and is valid for `validity` seconds.
    pub(crate) fn new(token: &str, validity: u64) -> Refresh {
        let issued = now();
        Refresh {
            token: token.to_owned(),
            issued,
            expires: issued.saturating_add(validity),
            retry_at: 0,
            renewal: None,
        }
    }

    /// Whether at most `percent` of the validity remains.
    pub(crate) fn is_due(&self, now: u64, percent: u64) -> bool {
        let validity = self.expires.saturating_sub(self.issued);
        now >= self.retry_at && self.expires.saturating_sub(now) <= validity.saturating_mul(percent) / 100
    }
}

/// A session and its cookie value.
pub(crate) struct SealedSession {
    pub(crate) session: Session,
    pub(crate) origin: String,
    pub(crate) sealed: String,
    /// Its replacement, if it is sealed with a key that is only accepted.
    pub(crate) resealed: Option<String>,
}

//! The claims of a session, merged from the ID token and the UserInfo response.

use std::sync::Arc;

use piko_auth::GOOGLE_ISSUERS;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

pub(crate) type Claims = Map<String, Value>;

/// Selects the claims that a session keeps, so that it fits a cookie however many the provider sends.
pub trait ClaimFilter: Send + Sync {
    /// Text that differs between filters with different results, and is the same on all nodes.
    fn rules(&self) -> String;

    /// The claims to keep. A nested one may be returned under its dotted path.
    fn apply(&self, claims: &Claims) -> Claims;
}

/// What the provider asserts about a user.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Profile {
    pub(crate) claims: Arc<Claims>,
    /// The claims that only UserInfo supplied.
    userinfo: Vec<String>,
    /// Identifies the filter that the claims have passed. Empty if there were several.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    filter: Option<String>,
}

impl Profile {
    /// The ID token takes precedence, because it is signed.
    pub(crate) fn new(mut claims: Claims, userinfo: Option<Claims>) -> Profile {
        let userinfo = userinfo.unwrap_or_default();
        let is_unverified = has_unverified_email(&claims) || has_unverified_email(&userinfo);
        let mut added = Vec::new();
        for (name, value) in userinfo {
            if !claims.contains_key(&name) {
                added.push(name.clone());
                claims.insert(name, value);
            }
        }
        if is_unverified {
            claims.shift_remove("email");
            claims.insert("email_verified".to_owned(), false.into());
        }
        Profile { claims: Arc::new(claims), userinfo: added, filter: None }
    }

    /// The profile after a refresh without a new ID token. Claims that UserInfo no longer has are dropped.
    pub(crate) fn updated(&self, userinfo: Option<Claims>) -> Profile {
        let mut kept = Claims::clone(&self.claims);
        let replaced = || self.userinfo.iter().chain(userinfo.iter().flat_map(Claims::keys));
        kept.retain(|path, _| !replaced().any(|name| is_within(path, name)));
        Profile { filter: self.filter.clone(), ..Profile::new(kept, userinfo) }
    }

    /// The profile with the claims that `filter` keeps.
    pub(crate) fn filtered(&self, filter: &dyn ClaimFilter, id: &str) -> Profile {
        let claims = filter.apply(&self.claims);
        let userinfo = claims.keys().filter(|path| self.userinfo.iter().any(|name| is_within(path, name)));
        let id = if self.is_complete_for(id) { id } else { "" };
        Profile {
            userinfo: userinfo.cloned().collect(),
            filter: Some(id.to_owned()),
            claims: Arc::new(claims),
        }
    }

    /// Whether it has every claim that the filter `id` would keep.
    pub(crate) fn is_complete_for(&self, id: &str) -> bool {
        self.filter.as_deref().is_none_or(|filter| filter == id)
    }
}

/// Whether a dotted path names the claim `name` or a part of it.
fn is_within(path: &str, name: &str) -> bool {
    path.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

/// Whether the provider does not vouch for the email address, which makes it no address. `xms_edov` is Entra's flag.
/// Some providers send none because they verify every address.
pub fn has_unverified_email(claims: &Claims) -> bool {
    ["email_verified", "xms_edov"].into_iter().filter_map(|name| claims.get(name)).any(is_false)
        || has_third_party_email_at_google(claims)
}

/// Providers also send flags as strings or numbers, and a session keeps the values that rules accept as a list.
fn is_false(flag: &Value) -> bool {
    match flag {
        Value::Null => false,
        Value::String(flag) => !flag.eq_ignore_ascii_case("true") && flag != "1",
        Value::Array(flags) => flags.is_empty() || flags.iter().any(is_false),
        flag => *flag != true && *flag != 1,
    }
}

/// Google verifies such an address only once, so the account outlives its owner's access to the mailbox.
fn has_third_party_email_at_google(claims: &Claims) -> bool {
    let text = |name: &str| claims.get(name).and_then(Value::as_str);
    let own = ["@gmail.com", "@googlemail.com", ".gserviceaccount.com"];
    text("iss").is_some_and(|issuer| GOOGLE_ISSUERS.contains(&issuer))
        && text("hd").is_none_or(str::is_empty)
        && text("email")
            .map(str::to_ascii_lowercase)
            .is_some_and(|email| !own.iter().any(|own| email.ends_with(own)))
}

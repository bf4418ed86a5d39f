//! The claims of a session, merged from the ID token and the UserInfo response.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

pub(crate) type Claims = Map<String, Value>;

/// Claims about the token rather than the user. They would only enlarge the cookie.
const TOKEN_CLAIMS: [&str; 11] =
    ["at_hash", "aud", "azp", "c_hash", "exp", "iat", "jti", "nbf", "nonce", "s_hash", "sid"];

/// What the provider asserts about a user.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Profile {
    pub(crate) claims: Arc<Claims>,
    /// The claims that only UserInfo supplied.
    userinfo: Vec<String>,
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
        claims
            .retain(|name, _| !(TOKEN_CLAIMS.contains(&name.as_str()) || (is_unverified && name == "email")));
        Profile { claims: Arc::new(claims), userinfo: added }
    }

    /// The profile after a refresh without a new ID token. Claims that UserInfo no longer has are dropped.
    pub(crate) fn updated(&self, userinfo: Option<Claims>) -> Profile {
        let mut kept = Claims::clone(&self.claims);
        let is_replaced = |name: &String| userinfo.as_ref().is_some_and(|new| new.contains_key(name));
        kept.retain(|name, _| !self.userinfo.contains(name) && !is_replaced(name));
        Profile::new(kept, userinfo)
    }
}

/// Whether the provider marks the email address as unverified, which makes it no address. Some send the flag as a
/// string or a number, and some send none because they verify every address.
pub fn has_unverified_email(claims: &Claims) -> bool {
    match claims.get("email_verified") {
        None | Some(Value::Null) => false,
        Some(Value::String(flag)) => !flag.eq_ignore_ascii_case("true") && flag != "1",
        Some(flag) => *flag != true && *flag != 1,
    }
}

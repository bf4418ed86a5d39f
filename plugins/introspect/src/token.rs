//! An introspection response (RFC 7662, section 2.2).

use std::time::Duration;

use piko_plugin_sdk::{Result, Value, clock, serde_json};

/// What providers call a bearer access token, if they name the type at all.
const ACCESS_TYPES: [&str; 8] =
    ["", "bearer", "jwt", "at+jwt", "access", "access_token", "access-token", "accesstoken"];

pub(crate) struct Token(Value);

impl Token {
    pub(crate) fn parse(body: &[u8]) -> Result<Self> {
        match serde_json::from_slice::<Value>(body) {
            Ok(members) if members["active"].is_boolean() => Ok(Token(members)),
            _ => Err("backend idp: expected a JSON object with a boolean `active`".into()),
        }
    }

    /// Whether this is a bearer access token that is valid now, and for `audience` if one is given.
    pub(crate) fn is_valid(&self, audience: Option<&str>) -> bool {
        // Providers report their other tokens as active too, whatever the hint.
        let is_access = |member: &&str| {
            let kind = self.text(member).to_ascii_lowercase();
            // RFC 8693 has the same names as URNs.
            ACCESS_TYPES.contains(&kind.rsplit([':', '/']).next().unwrap_or_default())
        };
        let is_for = |audience: &str| match &self.0["aud"] {
            Value::Array(audiences) => audiences.iter().any(|one| one == audience),
            one => one == audience,
        };
        self.0["active"] == true
            && !self.remaining().is_zero()
            && (self.0["nbf"].is_null() || self.time("nbf").is_some_and(|nbf| nbf <= clock::unix_time()))
            && ["token_type", "token_use", "typ"].iter().all(is_access)
            // A bound token needs a proof of possession (RFC 9449, section 7.2; RFC 8705, section 3), which is not checked.
            && self.0["cnf"].is_null()
            && audience.is_none_or(is_for)
    }

    /// The time until `exp`. A malformed `exp` counts as expired.
    pub(crate) fn remaining(&self) -> Duration {
        if self.0["exp"].is_null() {
            return Duration::MAX;
        }
        self.time("exp").unwrap_or_default().saturating_sub(clock::unix_time())
    }

    pub(crate) fn has_scope(&self, scope: &str) -> bool {
        self.text("scope").split(' ').any(|granted| granted == scope)
    }

    /// A member as text, or as JSON unless it is a string. None if it is missing or has control characters.
    pub(crate) fn header_value(&self, member: &str) -> Option<String> {
        let value = match &self.0[member] {
            Value::Null => return None,
            Value::String(text) => text.clone(),
            other => other.to_string(),
        };
        (!value.bytes().any(|b| b.is_ascii_control())).then_some(value)
    }

    /// The members as claims. A token of the client credentials grant may have no `sub`, so its client is the user.
    pub(crate) fn into_claims(mut self) -> Result<Value> {
        let has_subject = !self.0["sub"].is_null() && self.0["sub"] != "";
        let member = if has_subject { "sub" } else { "client_id" };
        let Some(user) = self.header_value(member) else {
            return Err(
                "backend idp: expected `sub` or `client_id` to name the user of an active token".into()
            );
        };
        self.0["sub"] = user.into();
        Ok(self.0)
    }

    fn text(&self, member: &str) -> &str {
        self.0[member].as_str().unwrap_or_default()
    }

    fn time(&self, member: &str) -> Option<Duration> {
        self.0[member].as_f64().map(|seconds| Duration::from_secs(seconds as u64))
    }
}

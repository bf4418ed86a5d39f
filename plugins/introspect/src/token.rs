//! An introspection response (RFC 7662, section 2.2).

use std::time::Duration;

use piko_plugin_sdk::{Result, Value, clock, serde_json};

/// The names that providers give to the type of a bearer access token. The empty one stands for a missing member.
const ACCESS_TYPES: [&str; 8] =
    ["", "bearer", "jwt", "at+jwt", "access", "access_token", "access-token", "accesstoken"];

/// The identity provider's description of a token, which is a JSON object with a boolean `active`.
pub(crate) struct Token(Value);

impl Token {
    pub(crate) fn parse(body: &[u8]) -> Result<Self> {
        match serde_json::from_slice::<Value>(body) {
            Ok(members) if members["active"].is_boolean() => Ok(Token(members)),
            _ => Err("backend idp: expected a JSON object with a boolean `active`".into()),
        }
    }

    /// Returns whether this is a bearer access token that is valid now, and for `audience` if one is given.
    pub(crate) fn is_valid(&self, audience: Option<&str>) -> bool {
        self.0["active"] == true
            && !self.remaining().is_zero()
            && self.has_started()
            && self.is_access_token()
            && !self.is_bound()
            && audience.is_none_or(|audience| self.has_audience(audience))
    }

    fn has_started(&self) -> bool {
        self.0["nbf"].is_null() || self.time("nbf").is_some_and(|nbf| nbf <= clock::unix_time())
    }

    /// Checks the token's type, because providers report their other tokens as active too, whatever `token_type_hint`
    /// says.
    fn is_access_token(&self) -> bool {
        ["token_type", "token_use", "typ"].iter().all(|member| {
            let kind = self.text(member).to_ascii_lowercase();
            // RFC 8693 writes the same names as URNs, so only the last part counts.
            let name = kind.rsplit([':', '/']).next().unwrap_or_default();
            ACCESS_TYPES.contains(&name)
        })
    }

    /// Returns whether the token needs a proof of possession (RFC 9449, section 7.2; RFC 8705, section 3), which this
    /// plugin does not check.
    fn is_bound(&self) -> bool {
        !self.0["cnf"].is_null()
    }

    fn has_audience(&self, audience: &str) -> bool {
        match &self.0["aud"] {
            Value::Array(audiences) => audiences.iter().any(|one| one == audience),
            one => one == audience,
        }
    }

    /// Returns the time until `exp`. A malformed `exp` counts as expired.
    pub(crate) fn remaining(&self) -> Duration {
        if self.0["exp"].is_null() {
            return Duration::MAX;
        }
        self.time("exp").unwrap_or_default().saturating_sub(clock::unix_time())
    }

    pub(crate) fn has_scope(&self, scope: &str) -> bool {
        self.text("scope").split(' ').any(|granted| granted == scope)
    }

    /// Returns a member as a header's value: a string as it is, and any other type as JSON. Returns `None` if the
    /// member is missing or has control characters.
    pub(crate) fn header_value(&self, member: &str) -> Option<String> {
        let value = match &self.0[member] {
            Value::Null => return None,
            Value::String(text) => text.clone(),
            other => other.to_string(),
        };
        if value.bytes().any(|b| b.is_ascii_control()) { None } else { Some(value) }
    }

    /// Returns the members as claims. A token of the client credentials grant may have no `sub`, so its client is the
    /// user.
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

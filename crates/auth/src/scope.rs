//! What a token may do on the admin port: the claim `piko.admin`.

use serde_json::{Map, Value};

/// The rights of a token on the admin port. Each includes those before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum AdminScope {
    /// Probes, metrics, status and events.
    Read,
    /// Also commands, and the requests that agents have captured.
    Write,
}

impl AdminScope {
    /// The scope that a token's claims grant: all rights without `piko.admin`, and none if its value is unknown.
    pub fn of(claims: &Map<String, Value>) -> Option<AdminScope> {
        match claims.get("piko").and_then(|piko| piko.get("admin")) {
            None => Some(AdminScope::Write),
            Some(value) => {
                [AdminScope::Read, AdminScope::Write].into_iter().find(|scope| value == scope.as_str())
            }
        }
    }

    /// The value of the claim.
    pub const fn as_str(self) -> &'static str {
        match self {
            AdminScope::Read => "read",
            AdminScope::Write => "write",
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use std::time::Duration;

    use serde_json::json;

    use super::*;
    use crate::claims::Payload;

    #[test]
    fn unknown_value_grants_nothing() {
        let scope = |claims: Value| {
            AdminScope::of(
                serde_json::from_value::<Payload>(claims).unwrap().claims(None, false, Duration::ZERO).json(),
            )
        };
        assert_eq!(scope(json!({})), Some(AdminScope::Write));
        assert_eq!(scope(json!({ "piko": { "endpoints": ["a"] } })), Some(AdminScope::Write));
        assert_eq!(scope(json!({ "piko": { "admin": "write" } })), Some(AdminScope::Write));
        assert_eq!(scope(json!({ "piko": { "admin": "read" } })), Some(AdminScope::Read));
        for value in [json!("Write"), json!(""), json!(null), json!(true), json!(["write"])] {
            assert_eq!(scope(json!({ "piko": { "admin": value } })), None, "{value}");
        }
    }
}

//! Rules on the claims of a token or login session.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use wildmatch::WildMatch;

pub(crate) type Claims = Map<String, Value>;

/// Required claims. Each must have one of its listed values, in which `*` matches any text.
pub type ClaimsConfig = BTreeMap<String, Vec<ClaimValue>>;

/// An accepted value of a claim.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged, expecting = "expected text, an integer, true or false")]
#[allow(missing_docs, reason = "named after their types")]
pub enum ClaimValue {
    Text(String),
    Integer(i64),
    Boolean(bool),
}

/// Compiled rules on claims. Every claim that they name must have one of its accepted values.
#[derive(Debug, Default)]
pub(crate) struct ClaimRules(Vec<(String, Vec<WildMatch>)>);

impl ClaimRules {
    pub(crate) fn new(config: &ClaimsConfig) -> ClaimRules {
        ClaimRules::union([config])
    }

    /// Returns the rules that accept the values of all `configs`.
    pub(crate) fn union<'c>(configs: impl IntoIterator<Item = &'c ClaimsConfig>) -> ClaimRules {
        let mut rules = BTreeMap::<&str, Vec<WildMatch>>::new();
        let mut seen = HashSet::new();
        for (name, values) in configs.into_iter().flatten() {
            let accepted = rules.entry(name).or_default();
            for value in values {
                let mut pattern = value.pattern();
                if name == "email" {
                    pattern.make_ascii_lowercase();
                }
                if seen.insert((name, pattern.clone())) {
                    accepted.push(WildMatch::new(&pattern));
                }
            }
        }
        ClaimRules(rules.into_iter().map(|(name, accepted)| (name.to_owned(), accepted)).collect())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn allows(&self, claims: &Claims) -> bool {
        self.0.iter().all(|(name, accepted)| {
            let values = claim(claims, name).map_or(&[][..], as_list);
            values.iter().any(|value| accepted.iter().any(|pattern| accepts(name, pattern, value)))
        })
    }

    /// Returns the first value that each pattern accepts, under the claim name in its rule. The result decides any
    /// subset of these rules as all of `claims` would.
    pub(crate) fn accepted_values(&self, claims: &Claims) -> Claims {
        let mut kept = Claims::new();
        for (name, accepted) in &self.0 {
            let values = claim(claims, name).map_or(&[][..], as_list);
            let first = |pattern| values.iter().position(|value| accepts(name, pattern, value));
            let found: BTreeSet<_> = accepted.iter().filter_map(first).collect();
            if !found.is_empty() {
                kept.insert(name.clone(), found.into_iter().map(|at| values[at].clone()).collect());
            }
        }
        kept
    }
}

/// Whether a pattern accepts one value of the claim `name`.
fn accepts(name: &str, pattern: &WildMatch, value: &Value) -> bool {
    match value {
        Value::String(text)
            if is_ambiguous_address(text)
                && (matches!(name, "email" | "emails") || is_for_domain(pattern)) =>
        {
            false
        }
        // A scope claim is a list that is separated by spaces (RFC 8693, section 4.2).
        Value::String(text) if matches!(name, "scope" | "scp") => {
            text.split(' ').any(|scope| pattern.matches(scope))
        }
        Value::String(text) if name == "email" => pattern.matches(&text.to_ascii_lowercase()),
        Value::String(text) => pattern.matches(text),
        Value::Bool(_) | Value::Number(_) => pattern.matches(&value.to_string()),
        _ => false,
    }
}

/// Whether programs may disagree about the domain of an email address, as in `eve@other.test@example.com`.
pub(crate) fn is_ambiguous_address(text: &str) -> bool {
    text.matches('@').nth(1).is_some()
}

/// Whether a pattern stands for the addresses of a domain, like `*@example.com`.
pub(crate) fn is_for_domain(pattern: &WildMatch) -> bool {
    pattern.pattern_chars().starts_with(&['*', '@'])
}

impl ClaimValue {
    pub(crate) fn pattern(&self) -> String {
        match self {
            ClaimValue::Text(text) => text.clone(),
            ClaimValue::Integer(number) => number.to_string(),
            ClaimValue::Boolean(flag) => flag.to_string(),
        }
    }
}

impl fmt::Display for ClaimRules {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (n, (name, accepted)) in self.0.iter().enumerate() {
            let accepted: Vec<_> = accepted.iter().map(ToString::to_string).collect();
            write!(f, " {} {name} = {}", if n == 0 { "with" } else { "and" }, accepted.join(" or "))?;
        }
        Ok(())
    }
}

/// Returns the value of a claim. An unverified email address counts as missing.
pub(crate) fn claim<'c>(claims: &'c Claims, name: &str) -> Option<&'c Value> {
    let value = lookup(claims, name)?;
    if name == "email" && piko_login::has_unverified_email(claims) {
        return None;
    }
    Some(value)
}

/// Finds a claim by its name, or else by a dotted path such as `realm_access.roles`.
fn lookup<'c>(claims: &'c Claims, name: &str) -> Option<&'c Value> {
    claims.get(name).or_else(|| {
        let (first, rest) = name.split_once('.')?;
        lookup(claims.get(first)?.as_object()?, rest)
    })
}

/// The items of an array, or else the value itself.
pub(crate) fn as_list(value: &Value) -> &[Value] {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn every_claim_needs_one_accepted_value() {
        let claims = json!({
            "scope": "read shop", "email": "User@Example.com", "groups": ["a b", "sales"], "realm": {"roles": ["x"]}, "mfa": true,
        });
        for (rules, allowed) in [
            ("{}", true),
            ("{scope: [shop], groups: [other, sales]}", true),
            ("{email: ['*@example.com'], realm.roles: [x], mfa: [true]}", true),
            ("{scope: [shop], groups: [other]}", false),
            ("{groups: [a]}", false),
            ("{missing: ['*']}", false),
        ] {
            let compiled = ClaimRules::new(&serde_yaml::from_str(rules).unwrap());
            assert_eq!(compiled.allows(claims.as_object().unwrap()), allowed, "{rules}");
        }
    }

    #[test]
    fn an_address_with_two_at_signs_is_of_no_domain() {
        let address = "eve@other.test@example.com";
        let claims =
            json!({ "email": address, "emails": [address], "upn": address, "ref": "a.yml@tags/b@1" });
        for (rules, allowed) in [
            ("{email: ['*@example.com']}", false),
            ("{email: ['eve@*']}", false),
            ("{emails: ['*@example.com']}", false),
            ("{upn: ['*@example.com']}", false),
            ("{ref: ['a.yml@*']}", true),
        ] {
            let compiled = ClaimRules::new(&serde_yaml::from_str(rules).unwrap());
            assert_eq!(compiled.allows(claims.as_object().unwrap()), allowed, "{rules}");
        }
    }
}

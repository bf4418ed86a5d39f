//! The claims that a login session keeps: those of the identity headers, and the values that rules accept.

use piko_login::ClaimFilter;
use serde_json::Value;

use super::request::MAX_GROUPS_LEN;
use crate::config::LoginRuleConfig;
use crate::matcher::claims::{ClaimRules, Claims, as_list};

/// The claims that are kept whole. Listeners' rules, which the configuration does not show, use only `email`.
const IDENTITY: [&str; 4] = ["sub", "email", "email_verified", "xms_edov"];

/// The filter for one login's sessions, which holds the union of all rules on that login.
pub(crate) struct SessionClaims(ClaimRules);

impl SessionClaims {
    /// Builds the filter from those of `rules` that name `login`.
    pub(crate) fn new<'r>(login: &str, rules: impl Iterator<Item = &'r LoginRuleConfig>) -> SessionClaims {
        let rules = rules.filter(|rule| rule.name == login);
        SessionClaims(ClaimRules::union(rules.map(|rule| &rule.claims)))
    }
}

impl ClaimFilter for SessionClaims {
    fn rules(&self) -> String {
        self.0.to_string()
    }

    fn apply(&self, claims: &Claims) -> Claims {
        let mut kept = self.0.accepted_values(claims);
        kept.extend(
            IDENTITY.into_iter().filter_map(|name| Some((name.to_owned(), claims.get(name)?.clone()))),
        );
        if let Some(groups) = claims.get("groups") {
            let groups = for_header(as_list(groups), kept.get("groups").map_or(&[][..], as_list));
            kept.insert("groups".to_owned(), groups);
        }
        kept
    }
}

/// Selects the groups to keep, which are all of them if they fit in their header. Otherwise it keeps the `accepted`
/// ones, and then others until the header overflows, which marks it as truncated.
fn for_header(groups: &[Value], accepted: &[Value]) -> Value {
    let len = |group: &Value| group.as_str().map_or(0, str::len) + ",".len();
    if groups.iter().map(len).sum::<usize>() <= MAX_GROUPS_LEN {
        return groups.into();
    }
    let mut total: usize = accepted.iter().map(len).sum();
    let mut kept = accepted.to_vec();
    for group in groups.iter().filter(|group| !accepted.contains(group)) {
        if total > MAX_GROUPS_LEN + ",".len() {
            break;
        }
        total += len(group);
        kept.push(group.clone());
    }
    Value::Array(kept)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn kept_claims_decide_every_rule_as_all_claims_do() {
        let groups: Vec<_> = (0..2000).map(|i| format!("team-{i}")).collect();
        let claims = json!({
            "sub": "1", "email": "A@example.com", "picture": "unused", "scope": "read shop", "groups": groups,
            "realm": { "roles": ["user", "admin"] }, "level": 3,
        });
        let claims = claims.as_object().unwrap();
        let configs = [
            "{groups: [team-1999], scope: [shop]}",
            "{groups: ['*'], email: ['a@*']}",
            "{groups: [other]}",
            "{realm.roles: [admin], level: [3]}",
            "{realm.roles: [root]}",
        ]
        .map(|rules| serde_yaml::from_str(rules).unwrap());
        let filter = SessionClaims(ClaimRules::union(&configs));
        let kept = filter.apply(claims);
        let decisions = |claims| configs.each_ref().map(|config| ClaimRules::new(config).allows(claims));
        assert_eq!([decisions(&kept), decisions(claims)], [[true, true, false, true, false]; 2]);
        assert!(!kept.contains_key("picture") && kept["groups"].as_array().unwrap().len() < 500);
        assert_eq!(filter.apply(&kept), kept);
    }
}

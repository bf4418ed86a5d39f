//! A listener's access rules: `allow_ips` and `logins`, which nodes enforce, and `basic_auth`, which the agent does.

use std::fmt;
use std::net::IpAddr;

use piko_tunnel::control::{ListenerLogin, ListenerPolicy};
use piko_tunnel::limits::MAX_CONTROL_LINE;
use piko_units::{Invalid, Secret};
use schemars::JsonSchema;
use serde::de::{self, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

use super::address::ServiceAddr;

/// Maximum size of an encoded policy in bytes. It must fit in one control message.
const MAX_POLICY: usize = MAX_CONTROL_LINE / 2;

/// An OpenID Connect login that gives access to a listener.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct LoginConfig {
    /// The name of a login in the nodes' `proxy.logins`.
    #[schemars(example = &"staff")]
    pub name: String,
    /// Email addresses that may log in, or patterns such as `*@example.com`. If unset, every user of the provider may.
    #[serde(default, deserialize_with = "non_empty", skip_serializing_if = "Vec::is_empty")]
    pub allow_emails: Vec<String>,
}

/// Deserializes a list that restricts access. An empty one reads as "nobody" but would admit everyone.
pub(super) fn non_empty<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<Vec<T>, D::Error> {
    let items = Vec::<T>::deserialize(deserializer)?;
    if items.is_empty() {
        return Err(de::Error::custom(
            "is empty, which would allow everyone; add an item, or remove the key",
        ));
    }
    Ok(items)
}

/// Deserializes `basic_auth` when the key is present, as one `USER:PASSWORD` per line. A plain `Option` would treat an
/// empty `basic_auth:` as unset and leave the service open to everyone.
pub(super) fn credentials<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Secret>, D::Error> {
    deserializer.deserialize_any(CredentialsVisitor).map(Some)
}

struct CredentialsVisitor;

impl<'de> Visitor<'de> for CredentialsVisitor {
    type Value = Secret;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("text or a list of texts")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Secret, E> {
        text.parse().map_err(E::custom)
    }

    // The default methods would put the value in the error message.
    fn visit_u64<E: de::Error>(self, number: u64) -> Result<Secret, E> {
        Ok(number.to_string().into())
    }

    fn visit_i64<E: de::Error>(self, number: i64) -> Result<Secret, E> {
        Ok(number.to_string().into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Secret, A::Error> {
        let mut lines = Vec::new();
        while let Some(item) = items.next_element::<Secret>()? {
            lines.push(item.expose().to_owned());
        }
        Ok(lines.join("\n").into())
    }
}

/// Validates `basic_auth`. Errors never include the value.
pub(super) fn check_basic_auth(credentials: &Secret, service: &ServiceAddr) -> Result<(), &'static str> {
    if matches!(service, ServiceAddr::Tcp(_)) {
        return Err("applies only to HTTP; a TCP service receives raw bytes");
    }
    let mut pairs = credentials.expose().lines().filter(|line| !line.is_empty()).peekable();
    if pairs.peek().is_none() {
        return Err("is empty, which would disable authentication; set USER:PASSWORD, or remove it");
    }
    pairs.try_for_each(|pair| match pair.split_once(':') {
        // RFC 7617, section 2: clients cannot send control characters, so these credentials would never match.
        _ if pair.contains(char::is_control) => {
            Err("has control characters; write one USER:PASSWORD per line")
        }
        Some((_, password)) if ["$apr1$", "$2y$", "{SHA}"].iter().any(|hash| password.starts_with(hash)) => {
            Err("is an htpasswd hash, which is not supported; write USER:PASSWORD with the password itself")
        }
        // RFC 7617, section 2: the user ends at the first colon. An empty user or password is never intended.
        Some((user, password)) if !user.is_empty() && !password.is_empty() => Ok(()),
        _ => Err("must be USER:PASSWORD"),
    })
}

/// Validates `allow_ips` and `logins` of the listener at `key`.
pub(super) fn validate(
    key: &str,
    allow_ips: &[String],
    logins: &[LoginConfig],
    service: &ServiceAddr,
) -> Result<(), Invalid> {
    if let Some((i, text)) = allow_ips.iter().enumerate().find(|(_, text)| !is_network(text)) {
        let message =
            format!("{text:?} is not an IP address or a CIDR range; use a form like 203.0.113.0/24");
        return Err(Invalid::new(format!("{key}.allow_ips[{i}]"), message));
    }
    if !logins.is_empty() && matches!(service, ServiceAddr::Tcp(_)) {
        let message = "applies only to HTTP; restrict a TCP service with allow_ips";
        return Err(Invalid::new(format!("{key}.logins"), message));
    }
    for (i, login) in logins.iter().enumerate() {
        if login.name.is_empty() {
            let message = "is empty; use the name of a login in the nodes' proxy.logins";
            return Err(Invalid::new(format!("{key}.logins[{i}].name"), message));
        }
        if let Some((j, text)) = login.allow_emails.iter().enumerate().find(|(_, text)| !is_email(text)) {
            let message =
                format!("{text:?} is not an email address; use a form like ada@example.com or *@example.com");
            return Err(Invalid::new(format!("{key}.logins[{i}].allow_emails[{j}]"), message));
        }
    }
    let has_destinations = false;
    let encoded =
        for_nodes(allow_ips, logins, has_destinations).and_then(|policy| serde_json::to_vec(&policy).ok());
    if encoded.is_some_and(|encoded| encoded.len() > MAX_POLICY) {
        let message = format!(
            "allow_ips and logins exceed {} KiB; use ranges and patterns, or the nodes' proxy.endpoints",
            MAX_POLICY >> 10
        );
        return Err(Invalid::new(key, message));
    }
    Ok(())
}

/// The policy that nodes must enforce, or `None` if the listener has no such rules.
pub(crate) fn for_nodes(
    allow_ips: &[String],
    logins: &[LoginConfig],
    destinations: bool,
) -> Option<ListenerPolicy> {
    let login = |login: &LoginConfig| ListenerLogin {
        name: login.name.clone(),
        allow_emails: login.allow_emails.clone(),
    };
    (!allow_ips.is_empty() || !logins.is_empty() || destinations).then(|| ListenerPolicy {
        allow_ips: allow_ips.to_vec(),
        logins: logins.iter().map(login).collect(),
        destinations,
        unknown: serde_json::Map::new(),
    })
}

fn is_network(text: &str) -> bool {
    let (address, length) = text.split_once('/').unwrap_or((text, "0"));
    let Ok(address) = address.parse::<IpAddr>() else { return false };
    let max = if address.is_ipv4() { 32 } else { 128 };
    !length.starts_with('+') && length.parse::<u8>().is_ok_and(|length| length <= max)
}

/// Requires the `@` in patterns too: `*example.com` would also match `ada@notexample.com`.
fn is_email(text: &str) -> bool {
    let has_parts = text.split_once('@').is_some_and(|(user, domain)| !user.is_empty() && !domain.is_empty());
    has_parts && !text.contains(|c: char| c.is_whitespace() || c == ',')
}

//! What an agent reports about itself in its handshake. It is not verified, and never grants access.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::{HeaderMap, HeaderName, HeaderValue};
use piko_units::text::is_bidi_formatting;
use serde::{Deserialize, Serialize};

/// The request header with the description. It is JSON in Base64, since names and labels need not be ASCII.
const AGENT_INFO: HeaderName = HeaderName::from_static("x-piko-agent-info");
/// The maximum length of a name, in bytes. A node keeps the name for each tunnel.
const MAX_NAME: usize = 128;
/// The maximum length of all keys and values, in bytes. Encoded, they still fit the 8 KiB that load balancers allow for
/// a header.
const MAX_LABEL_BYTES: usize = 1024;
const MAX_LABELS: usize = 32;

/// An agent's description of itself. Agents up to release 0.3.0, and those of Go Piko, send none.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AgentInfo {
    /// The value of `connect.name`.
    pub name: Option<String>,
    /// The value of `connect.labels`.
    pub labels: BTreeMap<String, String>,
    /// The operating system and architecture, such as `linux/aarch64`.
    pub platform: Option<String>,
}

impl AgentInfo {
    /// Adds the description to a handshake.
    pub fn write(&self, headers: &mut HeaderMap) {
        let encoded = STANDARD.encode(serde_json::to_vec(self).unwrap_or_default());
        if let Ok(value) = HeaderValue::try_from(encoded) {
            headers.insert(AGENT_INFO, value);
        }
    }

    /// Reads the description in a handshake. One that is invalid or exceeds a limit is ignored.
    pub fn read(headers: &HeaderMap) -> AgentInfo {
        let json = headers.get(AGENT_INFO).and_then(|value| STANDARD.decode(value).ok());
        let is_valid = |info: &AgentInfo| {
            info.name.iter().chain(&info.platform).all(|text| check_name(text).is_ok())
                && check_labels(&info.labels).is_ok()
        };
        json.and_then(|json| serde_json::from_slice(&json).ok()).filter(is_valid).unwrap_or_default()
    }
}

/// Checks that a name is printable and within the length limit.
pub fn check_name(name: &str) -> Result<(), String> {
    if name.len() > MAX_NAME {
        return Err(format!("has {} bytes; the limit is {MAX_NAME}", name.len()));
    }
    check_printable(name)
}

/// Checks that labels are printable and within the limits, and that each key could be written as `KEY=VALUE`.
pub fn check_labels(labels: &BTreeMap<String, String>) -> Result<(), String> {
    let bytes: usize = labels.iter().map(|(key, value)| key.len() + value.len()).sum();
    if labels.len() > MAX_LABELS || bytes > MAX_LABEL_BYTES {
        return Err(format!(
            "has {} labels in {bytes} bytes; the limits are {MAX_LABELS} and {MAX_LABEL_BYTES}",
            labels.len()
        ));
    }
    for (key, value) in labels {
        if key.is_empty() || key.contains('=') {
            return Err(format!("has the key {key:?}; a key must not be empty or contain ="));
        }
        check_printable(key)?;
        check_printable(value)?;
    }
    Ok(())
}

/// Rejects control characters and bidirectional overrides, which could make one agent's row read as another's. The
/// directional marks are allowed, because names in right-to-left scripts have them.
fn check_printable(text: &str) -> Result<(), String> {
    match text.chars().find(|c| c.is_control() || is_bidi_formatting(*c)) {
        Some(c) => Err(format!("has the control character {}; remove it", c.escape_unicode())),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_keeps_only_a_description_within_the_limits() {
        let received = |name: &str, label: &str| {
            let labels = [("site".to_owned(), label.to_owned())].into();
            let info = AgentInfo { name: Some(name.into()), labels, platform: None };
            let mut headers = HeaderMap::new();
            info.write(&mut headers);
            AgentInfo::read(&headers) == info
        };
        assert!(received("我的电脑 <b>", "\"a, b\""));
        assert!(!received(&"a".repeat(MAX_NAME + 1), "") && !received("a", &"b".repeat(MAX_LABEL_BYTES)));
        assert!(!received("a\x1b[2J", "") && !received("a", "\u{202e}b"));
    }
}

//! Request and response header edits.

use std::collections::BTreeMap;

use http::{HeaderMap, HeaderName, HeaderValue};
use piko_units::Secret;
use pingora_http::ResponseHeader;

use crate::config::HeaderEditsConfig;

/// The parsed edits for one direction.
pub(crate) struct HeaderEdits {
    remove: Vec<HeaderName>,
    set: Vec<(HeaderName, HeaderValue)>,
    add: Vec<(HeaderName, HeaderValue)>,
}

impl HeaderEdits {
    /// Compiles a validated configuration. Returns `None` if it has no edits.
    pub(crate) fn new(config: &HeaderEditsConfig) -> Option<HeaderEdits> {
        let edits = HeaderEdits {
            remove: config.remove.iter().filter_map(|name| name.parse().ok()).collect(),
            set: parse(&config.set),
            add: parse(&config.add),
        };
        let is_empty = edits.remove.is_empty() && edits.set.is_empty() && edits.add.is_empty();
        (!is_empty).then_some(edits)
    }

    pub(crate) fn apply(&self, headers: &mut HeaderMap) {
        for name in &self.remove {
            headers.remove(name);
        }
        for (name, value) in &self.set {
            headers.insert(name, value.clone());
        }
        for (name, value) in &self.add {
            headers.append(name, value.clone());
        }
    }

    /// Like [`Self::apply`], through the methods that keep Pingora's map of original name case in step.
    pub(crate) fn apply_to_response(&self, response: &mut ResponseHeader) {
        for name in &self.remove {
            response.remove_header(name);
        }
        // These fail only on conversion, and both arguments are already parsed.
        for (name, value) in &self.set {
            let _ = response.insert_header(name, value.clone());
        }
        for (name, value) in &self.add {
            let _ = response.append_header(name, value.clone());
        }
    }
}

fn parse(entries: &BTreeMap<String, Secret>) -> Vec<(HeaderName, HeaderValue)> {
    entries
        .iter()
        .filter_map(|(name, value)| Some((name.parse().ok()?, value.expose().parse().ok()?)))
        .collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn removes_then_sets_then_adds() {
        assert!(HeaderEdits::new(&HeaderEditsConfig::default()).is_none());
        let config = serde_yaml::from_str("{remove: [A, d], set: {b: new}, add: {a: new, b: more, c: new}}");
        let edits = HeaderEdits::new(&config.unwrap()).unwrap();
        let mut response = ResponseHeader::build(200, None).unwrap();
        for name in ["a", "b", "b", "c", "d", "d"] {
            response.append_header(name, "old").unwrap();
        }
        let mut headers = response.headers.clone();
        edits.apply(&mut headers);
        edits.apply_to_response(&mut response);
        assert_eq!(headers, response.headers);
        let values = |name: &str| headers.get_all(name).iter().cloned().collect::<Vec<_>>();
        assert_eq!(values("a"), ["new"]);
        assert_eq!(values("b"), ["new", "more"]);
        assert_eq!(values("c"), ["old", "new"]);
        assert!(values("d").is_empty());
    }
}

//! `headers`: edits of request and response headers.

use std::collections::BTreeMap;

use http::{HeaderMap, HeaderName, HeaderValue};
use piko_units::{Invalid, Secret};
use pingora_http::ResponseHeader;

use crate::config::HeaderEditsConfig;
use crate::rule::Rule;
use crate::step::{Compile, PolicyStep, Source, Visit};

pub(super) struct Headers {
    request: Option<(Rule, HeaderEdits)>,
    response: Option<(Rule, HeaderEdits)>,
}

impl Compile for Headers {
    fn compile(source: &mut Source<'_>) -> Result<Option<Headers>, Invalid> {
        let edits = |key, config| Some((source.rule(key, "edit headers".into()), HeaderEdits::new(config)?));
        Ok(source.config.headers.as_ref().map(|config| Headers {
            request: edits("headers.request", &config.request),
            response: edits("headers.response", &config.response),
        }))
    }
}

impl PolicyStep for Headers {
    fn rules(&self) -> Vec<&Rule> {
        self.request.iter().chain(&self.response).map(|(rule, _)| rule).collect()
    }

    fn edit_request(&self, visit: &Visit, headers: &mut HeaderMap) {
        let Some((_, edits)) = &self.request else { return };
        if visit.is_exact {
            edits.apply(headers);
        } else {
            // The values may be credentials for the named endpoint. Its clients still must not supply their own.
            edits.replaced().for_each(|name| drop(headers.remove(name)));
        }
    }

    fn add_replaced_headers(&self, names: &mut Vec<HeaderName>) {
        names.extend(self.request.iter().flat_map(|(_, edits)| edits.replaced()).cloned());
    }

    fn edit_response(&self, response: &mut ResponseHeader) {
        self.response.iter().for_each(|(_, edits)| edits.apply_to_response(response));
    }

    fn http_only(&self) -> Option<&'static str> {
        Some("headers")
    }
}

/// The parsed edits for one direction.
struct HeaderEdits {
    remove: Vec<HeaderName>,
    set: Vec<(HeaderName, HeaderValue)>,
    add: Vec<(HeaderName, HeaderValue)>,
}

impl HeaderEdits {
    /// Compiles a validated configuration. Returns `None` if it has no edits.
    fn new(config: &HeaderEditsConfig) -> Option<HeaderEdits> {
        let edits = HeaderEdits {
            remove: config.remove.iter().filter_map(|name| name.parse().ok()).collect(),
            set: parse(&config.set),
            add: parse(&config.add),
        };
        let is_empty = edits.remove.is_empty() && edits.set.is_empty() && edits.add.is_empty();
        (!is_empty).then_some(edits)
    }

    fn replaced(&self) -> impl Iterator<Item = &HeaderName> {
        self.remove.iter().chain(self.set.iter().map(|(name, _)| name))
    }

    fn apply(&self, headers: &mut HeaderMap) {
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
    fn apply_to_response(&self, response: &mut ResponseHeader) {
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
        .filter_map(|(name, value)| Some((name.parse().ok()?, value.expose().as_bytes().try_into().ok()?)))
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

//! `headers`: edits of request and response headers.

use std::collections::BTreeMap;

use http::{HeaderName, HeaderValue};
use piko_units::{Invalid, Secret};
use piko_wire::header_log::{Author, Edit, HeaderLog};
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

    fn record_edits(&self, visit: &Visit, log: &mut HeaderLog) {
        let Some((_, edits)) = &self.request else { return };
        let author = Author::Policy(visit.number);
        for edit in &edits.0 {
            if visit.is_exact {
                log.record(author, edit.clone());
            } else if let Some(name) = edit.replaced() {
                // The values may be credentials for the named endpoint. Its clients still must not supply their own.
                log.record(author, Edit::Remove(name.clone()));
            }
        }
    }

    fn edit_response(&self, response: &mut ResponseHeader) {
        if let Some((_, edits)) = &self.response {
            edits.apply_to_response(response);
        }
    }

    fn http_only(&self) -> Option<&'static str> {
        Some("headers")
    }
}

/// The parsed edits for one direction, in the order `remove`, `set`, `add`.
struct HeaderEdits(Vec<Edit>);

impl HeaderEdits {
    /// Compiles a validated configuration. Returns `None` if it has no edits.
    fn new(config: &HeaderEditsConfig) -> Option<HeaderEdits> {
        let mut edits = Vec::new();
        edits.extend(config.remove.iter().filter_map(|name| name.parse().ok()).map(Edit::Remove));
        edits.extend(parse(&config.set).map(|(name, value)| Edit::Set(name, value)));
        edits.extend(parse(&config.add).map(|(name, value)| Edit::Append(name, value)));
        (!edits.is_empty()).then_some(HeaderEdits(edits))
    }

    /// Applies the edits through the methods that keep Pingora's map of original name case in step.
    fn apply_to_response(&self, response: &mut ResponseHeader) {
        // Inserting and appending fail only on conversion, and both arguments are already parsed.
        for edit in &self.0 {
            match edit {
                Edit::Remove(name) => {
                    response.remove_header(name);
                }
                Edit::Set(name, value) => {
                    let _ = response.insert_header(name, value.clone());
                }
                Edit::Append(name, value) => {
                    let _ = response.append_header(name, value.clone());
                }
            }
        }
    }
}

fn parse(entries: &BTreeMap<String, Secret>) -> impl Iterator<Item = (HeaderName, HeaderValue)> {
    entries
        .iter()
        .filter_map(|(name, value)| Some((name.parse().ok()?, value.expose().as_bytes().try_into().ok()?)))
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
        for edit in &edits.0 {
            edit.clone().apply(&mut headers);
        }
        edits.apply_to_response(&mut response);
        assert_eq!(headers, response.headers);
        let values = |name: &str| headers.get_all(name).iter().cloned().collect::<Vec<_>>();
        assert_eq!(values("a"), ["new"]);
        assert_eq!(values("b"), ["new", "more"]);
        assert_eq!(values("c"), ["old", "new"]);
        assert!(values("d").is_empty());
    }
}

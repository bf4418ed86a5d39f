//! Header rules, as `headers` of an endpoint on the nodes.

use piko_config::scalar_text;
use serde_yaml::{Mapping, Value};

use crate::agent::Agent;
use crate::service::Service;

/// Response headers that protect a site.
const PROTECTIVE: [&str; 5] = [
    "cache-control",
    "content-security-policy",
    "cross-origin-",
    "strict-transport-security",
    "x-frame-options",
];

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Side {
    Request,
    Response,
}

/// The edits of one service. Nodes apply them in the order `remove`, `set`, `add`.
#[derive(Default)]
pub(crate) struct Headers {
    edits: Value,
    host: Option<String>,
    /// The rules without which the service is less protected.
    protections: Vec<String>,
}

impl Headers {
    /// Adds the rule `source`, which removes headers.
    pub(crate) fn remove(&mut self, source: &str, side: Side, names: Vec<String>) {
        for name in names.iter().map(|name| name.to_ascii_lowercase()) {
            let edits = &mut self.edits[side.key()];
            if let Some(added) = edits.get_mut("add").and_then(Value::as_mapping_mut) {
                added.shift_remove(name.as_str());
            }
            match &mut edits["remove"] {
                Value::Sequence(all) => all.push(name.into()),
                none => *none = vec![name].into(),
            }
            self.protect(source);
        }
    }

    /// Adds the rule `source`, whose `action` is `set` or `add`. Returns `false`, and changes nothing, if a value is
    /// computed or a name is repeated.
    pub(crate) fn write(&mut self, source: &str, side: Side, action: &str, fields: &Mapping) -> bool {
        let mut new = Mapping::new();
        for (name, value) in fields {
            let name = name.as_str().unwrap_or_default().to_ascii_lowercase();
            let Some(value) = scalar_text(value).filter(|value| !value.contains("${")) else { return false };
            let is_known =
                self.edits.get(side.key()).and_then(|edits| edits.get(action)?.get(&name)).is_some();
            if is_known || new.insert(name.into(), value.trim().into()).is_some() {
                return false;
            }
        }
        for (name, value) in new {
            let text = name.as_str().unwrap_or_default();
            if side == Side::Request && text == "host" {
                self.host = value.as_str().map(str::to_owned);
                continue;
            }
            // `set` replaces what a client sends.
            let is_protective = match side {
                Side::Request => action == "set",
                Side::Response => PROTECTIVE.iter().any(|start| text.starts_with(start)),
            };
            if is_protective {
                self.protect(source);
            }
            self.edits[side.key()][action][name] = value;
        }
        true
    }

    fn protect(&mut self, source: &str) {
        if self.protections.last().is_none_or(|last| last != source) {
            self.protections.push(source.to_owned());
        }
    }

    pub(crate) fn apply(self, service: Service, agent: &mut Agent) -> Service {
        for source in &self.protections {
            agent.node_protection(source, "edits headers");
        }
        service
            .with("host_header", self.host)
            .with_node_key("headers", Some(self.edits).filter(Value::is_mapping))
    }
}

impl Side {
    fn key(self) -> &'static str {
        match self {
            Side::Request => "request",
            Side::Response => "response",
        }
    }
}

//! Docker labels and Kubernetes annotations as listener keys.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde_json::{Map, Value, json};

use crate::config::{ListenerConfig, Protocol, deserialize_listeners};

/// The maximum size of a value in bytes, which is as much as a listener's policy may have.
const MAX_VALUE: usize = 32 << 10;

/// The listener keys that a label may set. None names an address, a destination or a file.
const KEYS: [(&str, Kind); 15] = [
    ("allow_ips", Kind::List),
    ("basic_auth", Kind::Text),
    ("host_header", Kind::Text),
    ("hosts", Kind::List),
    ("logins", Kind::Logins),
    ("lowercase_headers", Kind::Scalar),
    ("priority", Kind::Scalar),
    ("protocol", Kind::Text),
    ("proxy_protocol", Kind::Text),
    ("remote_port", Kind::Text),
    ("rewrite_responses", Kind::Scalar),
    ("timeout", Kind::Text),
    ("tls.insecure_skip_verify", Kind::Scalar),
    ("tls.server_name", Kind::Text),
    ("upgrades", Kind::List),
];

/// How a label's text stands for a value.
#[derive(Clone, Copy)]
enum Kind {
    Text,
    /// A number or a boolean.
    Scalar,
    /// Items between commas.
    List,
    /// Names between commas, or the file's list in JSON.
    Logins,
}

/// How a source spells its labels.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Syntax {
    prefix: &'static str,
    /// The keys that the source reads itself.
    own_keys: &'static [&'static str],
}

/// The labels of one container or object that are meant for Piko, without their prefix. All keys are known.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Labels {
    prefix: &'static str,
    values: BTreeMap<String, String>,
}

impl Syntax {
    /// Container labels.
    pub const DOCKER: Syntax =
        Syntax { prefix: "piko.", own_keys: &["endpoint", "network", "port", "scheme"] };
    /// Annotations of Services and Ingresses.
    pub const KUBERNETES: Syntax =
        Syntax { prefix: "piko/", own_keys: &["endpoint", "ignore_annotations", "port", "scheme"] };

    /// Selects Piko's labels.
    ///
    /// # Errors
    /// Fails if a label is unknown. It may be a misspelled guard, so that includes a wrong case or separator in the
    /// prefix.
    pub fn parse<'a>(
        self,
        all: impl IntoIterator<Item = (&'a String, &'a String)>,
    ) -> Result<Labels, String> {
        let known = || self.own_keys.iter().copied().chain(KEYS.iter().map(|(key, _)| *key));
        let mut values = BTreeMap::new();
        for (name, value) in all.into_iter().filter(|(name, _)| is_for_piko(name)) {
            let Some(key) = name.strip_prefix(self.prefix).filter(|key| known().any(|own| own == *key))
            else {
                // After a separator other than `=`, the name includes the value, which may be a password.
                let name = name.trim_start().split_inclusive([':', ' ']).next().unwrap_or_default();
                let expected = known().collect::<Vec<_>>().join(", ");
                return Err(format!(
                    "unknown key {name:?}; after {:?}, expected one of {expected}",
                    self.prefix
                ));
            };
            if value.trim().is_empty() {
                return Err(format!("{name}: is empty; set a value, or remove it"));
            }
            if value.len() > MAX_VALUE {
                return Err(format!("{name}: exceeds the limit of {} KiB", MAX_VALUE >> 10));
            }
            values.insert(key.to_owned(), value.trim().to_owned());
        }
        Ok(Labels { prefix: self.prefix, values })
    }

    /// Returns the endpoint, hosts and port that the labels name, however invalid they are otherwise. See
    /// [`Closed`](super::Closed).
    pub fn names<'a>(self, all: impl IntoIterator<Item = (&'a String, &'a String)>) -> ListenerConfig {
        let mut config = ListenerConfig::new("", "", Protocol::Http);
        for (name, value) in
            all.into_iter().filter(|(name, value)| is_for_piko(name) && value.len() <= MAX_VALUE)
        {
            let key = name.trim().get(self.prefix.len()..).unwrap_or_default().to_ascii_lowercase();
            match (key.as_str(), value.trim()) {
                ("endpoint", name) => config.endpoint_id = name.into(),
                ("remote_port", port) => config.remote_port = port.into(),
                ("protocol", name @ ("tcp" | "udp")) => {
                    config.protocol = Protocol::Tcp;
                    config.udp = name == "udp";
                }
                ("hosts" | "host", list) => {
                    let words = list.split(|c: char| !c.is_alphanumeric() && !"*.-_".contains(c));
                    config.hosts.extend(words.filter(|word| word.contains('.')).map(str::to_owned));
                }
                _ => {}
            }
        }
        config
    }
}

pub(super) fn is_for_piko(name: &str) -> bool {
    let word = name.trim_start().split(|c: char| !c.is_ascii_alphanumeric()).next();
    word.is_some_and(|word| word.eq_ignore_ascii_case("piko"))
}

impl Labels {
    /// The keys that restrict access.
    pub const GUARDS: [&str; 3] = ["allow_ips", "basic_auth", "logins"];

    /// Whether any key of [`Labels::GUARDS`] is set.
    pub fn has_guard(&self) -> bool {
        Labels::GUARDS.iter().any(|key| self.get(key).is_some())
    }

    /// Whether the container or object has no labels for Piko.
    pub fn is_empty(&self) -> bool {
        self.values.is_empty()
    }

    /// Returns the value of a key, which is given without the prefix.
    pub fn get(&self, key: &str) -> Option<&str> {
        self.values.get(key).map(String::as_str)
    }

    /// Sets a key, unless a label has set it.
    pub fn set_default(&mut self, key: &str, value: &str) {
        self.values.entry(key.to_owned()).or_insert_with(|| value.to_owned());
    }

    /// Whether the listener's protocol is HTTP.
    pub fn is_http(&self) -> bool {
        self.get("protocol").is_none_or(|protocol| protocol == "http")
    }

    /// Returns the `addr` of a service at a socket address.
    ///
    /// # Errors
    /// Fails if `scheme` is invalid.
    pub fn addr(&self, socket: SocketAddr) -> Result<String, String> {
        match self.get("scheme") {
            None => Ok(socket.to_string()),
            Some(_) if !self.is_http() => Err(format!("{}scheme: applies only to HTTP", self.prefix)),
            Some(scheme @ ("http" | "https" | "h2c")) => Ok(format!("{scheme}://{socket}")),
            Some(other) => Err(format!("{}scheme: {other:?} is not http, https or h2c", self.prefix)),
        }
    }

    /// Parses the listener keys, with the code that parses the file.
    ///
    /// # Errors
    /// Fails with the label whose value has the wrong form.
    pub fn listener(&self, endpoint: &str, addr: &str) -> Result<ListenerConfig, String> {
        let mut keys =
            Map::from_iter([("endpoint_id".into(), json!(endpoint)), ("addr".into(), json!(addr))]);
        let mut listener = deserialize(&keys)?;
        // The keys are added one at a time, because serde's errors do not name the key.
        for (key, kind) in KEYS {
            let Some(text) = self.get(key) else { continue };
            let in_label = |error: String| format!("{}{key}: {error}", self.prefix);
            let value = kind.value(text).map_err(in_label)?;
            match key.split_once('.') {
                Some((section, key)) => keys.entry(section).or_insert(Value::Null)[key] = value,
                None => {
                    keys.insert(key.into(), value);
                }
            }
            listener = deserialize(&keys).map_err(in_label)?;
        }
        Ok(listener)
    }
}

fn deserialize(keys: &Map<String, Value>) -> Result<ListenerConfig, String> {
    let mut listeners = deserialize_listeners(json!([keys])).map_err(|error| error.to_string())?;
    Ok(listeners.pop().expect("the list has one item"))
}

impl Kind {
    fn value(self, text: &str) -> Result<Value, String> {
        let items = || text.split(',').map(str::trim);
        Ok(match self {
            Kind::Text => text.into(),
            Kind::Scalar => serde_json::from_str(text).unwrap_or_else(|_| text.into()),
            Kind::List => items().collect(),
            Kind::Logins if text.starts_with('[') => {
                serde_json::from_str(text).map_err(|error| format!("invalid JSON: {error}"))?
            }
            Kind::Logins => items().map(|name| json!({ "name": name })).collect(),
        })
    }
}

//! A published service, before it has an endpoint.

use serde_yaml::{Mapping, Value};

#[derive(Clone, PartialEq)]
pub(crate) struct Service {
    /// Keys of its listener.
    pub(crate) listener: Mapping,
    /// Keys of its entry in `proxy.endpoints` on the nodes.
    pub(crate) node: Mapping,
}

impl Service {
    pub(crate) fn http(addr: impl Into<String>) -> Service {
        let addr: String = addr.into();
        Service { listener: Mapping::from_iter([("addr".into(), addr.into())]), node: Mapping::new() }
    }

    pub(crate) fn tcp(addr: impl Into<String>) -> Service {
        Service::http(addr).with("protocol", Some("tcp"))
    }

    pub(crate) fn udp(addr: impl Into<String>) -> Service {
        Service::http(addr).with("protocol", Some("udp"))
    }

    /// Requests a public port. 0 is any port.
    pub(crate) fn with_remote_port(self, port: Option<&str>) -> Service {
        let value = |port: &str| match port.parse::<u16>() {
            Ok(0) => Value::from("auto"),
            Ok(number) => Value::from(number),
            Err(_) => Value::from(port),
        };
        self.with("remote_port", port.map(value))
    }

    pub(crate) fn with(mut self, key: &str, value: Option<impl Into<Value>>) -> Service {
        if let Some(value) = value {
            self.listener.insert(key.into(), value.into());
        }
        self
    }

    pub(crate) fn with_node_key(mut self, key: &str, value: Option<impl Into<Value>>) -> Service {
        if let Some(value) = value {
            self.node.insert(key.into(), value.into());
        }
        self
    }

    pub(crate) fn has(&self, key: &str) -> bool {
        self.listener.contains_key(key)
    }

    pub(crate) fn addr(&self) -> &str {
        self.listener.get("addr").and_then(Value::as_str).unwrap_or_default()
    }

    /// Whether the listeners differ in their address at most, so that one can be a route of the other.
    pub(crate) fn has_settings_of(&self, other: &Service) -> bool {
        let is_relevant = |key: &&Value| *key != "addr" && (*key != "tls" || self.is_https());
        let mut keys = self.listener.keys().chain(other.listener.keys()).filter(is_relevant);
        let is_routable = self.addr() == other.addr() || !self.addr().starts_with("file:");
        is_routable
            && keys.all(|key| self.listener.get(key) == other.listener.get(key))
            && self.node.get("headers") == other.node.get("headers")
    }

    pub(crate) fn is_https(&self) -> bool {
        self.addr().starts_with("https:")
    }

    /// Takes the node keys of `other` that it lacks. Returns whether they differed.
    pub(crate) fn adopt_node_keys(&mut self, other: &Service) -> bool {
        let differs = self.node != other.node;
        for (key, value) in &other.node {
            self.node.entry(key.clone()).or_insert_with(|| value.clone());
        }
        differs
    }

    /// An estimate of its size in the output.
    pub(crate) fn size(&self) -> usize {
        let size = |keys: &Mapping| serde_json::to_string(keys).map_or(0, |json| json.len());
        size(&self.listener) + size(&self.node)
    }
}

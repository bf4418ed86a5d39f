//! The agent configuration that a translator builds.

use std::collections::{BTreeSet, HashMap};
use std::net::{IpAddr, Ipv6Addr};

use piko_config::limits::MAX_BYTES;
use piko_config::{escape, validated};
use piko_units::{ConfigSpec, Invalid};
use serde_yaml::{Mapping, Value};

use crate::frp_template;
use crate::names::{domain, endpoint_id, first_label, host_endpoint, lowercase};
use crate::node::{CLIENT_ID, NodeSnippet};
use crate::ports::port_ranges;
use crate::service::Service;

/// An unknown key that lists the lost protections. No agent starts until someone removes it.
const GUARDED: &str = "remove_once_guarded";

/// The listeners that one agent may have.
pub(crate) const MAX_LISTENERS: usize = 10_000;
/// A `connect.timeout` that does not end in practice. The key has no value for "never".
const UNLIMITED_WAIT: &str = "365d";
/// A listener that names no port is a replica of the others with its endpoint, and names such as `ssh` are common.
const SHARED_PORT: &str =
    "if another machine has this endpoint too, rename one, or a public port reaches both";

/// The result of a translation. Messages are escaped and show no secrets.
#[derive(Debug, Default)]
pub struct Translation {
    /// The agent's file. It includes the secrets that were translated.
    pub yaml: String,
    /// `yaml` is a node's file instead.
    pub is_node: bool,
    /// Keys for the nodes' file, if they need any.
    pub node_yaml: Option<String>,
    /// `node_yaml` for display, if that has header values that look like credentials.
    pub redacted_node_yaml: Option<String>,
    /// Harmless differences, and services that are not published.
    pub omitted: Vec<String>,
    /// Lost protections. The file names them too, and no agent starts with it.
    pub kept: Vec<String>,
    /// Other reasons why the file cannot be used as it is.
    pub errors: Vec<String>,
}

#[derive(Default)]
pub(crate) struct Agent {
    pub(crate) url: Option<String>,
    /// The agent waits for the nodes at its start, instead of exiting.
    pub(crate) waits_for_nodes: bool,
    listeners: Vec<(String, Service)>,
    /// The index in `listeners` of each endpoint.
    endpoints: HashMap<String, usize>,
    /// Custom domains, by the index in `listeners`.
    hosts: HashMap<usize, BTreeSet<String>>,
    /// An estimate of the output's size.
    bytes: usize,
    /// Endpoints of hosts whose route was dropped, each with the name of that route.
    dropped_routes: Vec<(String, String)>,
    pub(crate) node: NodeSnippet,
    notes: Vec<String>,
    protections: Vec<(String, String)>,
    errors: Vec<String>,
}

impl Agent {
    pub(crate) fn note(&mut self, message: impl Into<String>) {
        self.notes.push(message.into());
    }

    /// Records a reason why the file cannot be used as it is.
    pub(crate) fn error(&mut self, message: &str) {
        self.errors.push(message.to_owned());
    }

    /// Records a lost protection, with a reason that says what replaces it.
    pub(crate) fn guard(&mut self, key: &str, reason: &str) {
        self.protections.push((key.to_owned(), reason.to_owned()));
    }

    /// Records something that a published service loses and that may have protected it.
    pub(crate) fn protection(&mut self, key: impl Into<String>, reason: impl Into<String>) {
        let reason: String = reason.into();
        self.protections
            .push((key.into(), format!("{reason}; see `proxy.endpoints` and plugins at the nodes")));
    }

    /// Records a protection that the nodes' snippet replaces. An agent cannot tell whether the nodes have it.
    pub(crate) fn node_protection(&mut self, key: &str, what: &str) {
        let reason = format!("{what}, which only the nodes can enforce; add the snippet to every node");
        self.protections.push((key.to_owned(), reason));
    }

    /// Defines a login of the nodes, and returns its name. It needs no guard: a node refuses a listener whose login it
    /// does not have.
    pub(crate) fn login(&mut self, issuer: &str, client_id: Option<String>) -> String {
        let name = self.node.login(issuer, client_id.as_deref().unwrap_or(CLIENT_ID));
        let missing = if client_id.is_some() { "client secret" } else { "client ID and secret" };
        self.note(format!(
            "proxy.logins.{name}: register the nodes' callback URL with the provider, and fill in the {missing}"
        ));
        name
    }

    /// The TLS settings for a service whose certificate `tool` does not verify. That carries over only where no network
    /// is in between.
    pub(crate) fn unverified_tls(&mut self, source: &str, tool: &str, authority: &str) -> Option<Mapping> {
        let is_host = |host| {
            authority.strip_prefix(host).is_some_and(|rest| rest.is_empty() || rest.starts_with([':', '/']))
        };
        let is_loopback = ["localhost", "127.0.0.1", "[::1]"].into_iter().any(is_host);
        let hint = match is_loopback {
            true => "so tls.insecure_skip_verify is set; tls.root_cas would verify it",
            false => "an agent does not; set tls.root_cas, or tls.insecure_skip_verify, if it is self-signed",
        };
        self.note(format!("{source}: {tool} accepts any certificate of the service, {hint}"));
        is_loopback.then(|| Mapping::from_iter([("insecure_skip_verify".into(), true.into())]))
    }

    /// Counts bytes against the output's limit. Returns whether there is room for them.
    pub(crate) fn reserve(&mut self, bytes: usize) -> bool {
        self.bytes = self.bytes.saturating_add(bytes);
        !self.is_full()
    }

    /// Records a dropped route of a host. If its endpoint is published, the route's requests reach that service.
    pub(crate) fn drop_route(&mut self, host: &str, route: &str) {
        self.dropped_routes.push((endpoint_id(&host_endpoint(host)), route.to_owned()));
    }

    /// Whether the output exceeds a limit. Nothing more is added then.
    pub(crate) fn is_full(&self) -> bool {
        self.listeners.len() > MAX_LISTENERS || self.bytes > MAX_BYTES
    }

    /// Publishes a service under a name made of its whole host. An HTTP service also gets the host as a custom domain.
    pub(crate) fn listen_on_host(&mut self, host: &str, service: &Service) {
        let domain = domain(host);
        let name = host_endpoint(host);
        if !domain.contains('.') || name.contains('*') {
            return self.listen_on_label(host, service);
        }
        let Some(index) = self.add(host, &name, service) else { return };
        if is_ip(domain) {
            self.note_address(domain);
        } else if service.has("protocol") {
            let hint = "a host name selects only an HTTP service";
            self.note(format!("{}: is not served, and its endpoint is {}; {hint}", clip(host), clip(&name)));
        } else {
            self.note_reserved_host(&lowercase(domain));
            self.bytes += domain.len();
            self.hosts.entry(index).or_default().insert(lowercase(domain));
        }
    }

    /// Publishes a service that is named after its host, but must not claim it.
    pub(crate) fn listen_without_host(&mut self, host: &str, service: &Service) {
        self.add(host, &host_endpoint(host), service);
    }

    /// Names the loss of an IP address that clients have used as a site's host.
    pub(crate) fn note_address(&mut self, address: &str) {
        self.note(format!(
            "{address}: is not served, because a node selects a site by its host name; see \"Without a domain\" in \
             docs/guides/http.md"
        ));
    }

    /// Names a host that the nodes keep for themselves, if they have the same domain.
    fn note_reserved_host(&mut self, host: &str) {
        if let Some(parent) = host.strip_prefix("*.") {
            self.note(format!(
                "{0}: is refused if the nodes have {1} or a domain above it in proxy.domains, as after `piko init --domain \
                 {1}`; then replace it by one listener for each name, with the labels before that domain as its endpoint_id. \
                 Under another domain, its certificate needs proxy.acme.dns_command",
                clip(host),
                clip(parent)
            ));
        } else if host.starts_with("agents.") {
            self.note(format!(
                "{}: is refused if it is the nodes' proxy.agent_host, as after `piko init`",
                clip(host)
            ));
        }
    }

    /// Publishes a service under the first label of a host that does not move to the nodes.
    pub(crate) fn listen_on_label(&mut self, host: &str, service: &Service) {
        let label = first_label(host);
        let shown = clip(host);
        if label.is_empty() || label.contains('*') {
            let hint = "an endpoint needs a name; `*.NAME` listens on every name below that one";
            return self.note(format!("{shown}: is not published: {hint}"));
        }
        if host.contains('.') {
            let hint = "the nodes serve the rest of the name, with proxy.domains";
            self.note(format!("{shown}: the endpoint is {}; {hint}", clip(&label)));
        }
        self.add(host, &label, service);
    }

    /// Publishes a service under a name that is not a host, so its dots are kept.
    pub(crate) fn listen(&mut self, name: &str, service: &Service) {
        self.add(name, name, service);
    }

    /// Returns the index of the listener, unless the output is full.
    fn add(&mut self, source: &str, name: &str, service: &Service) -> Option<usize> {
        if self.is_full() {
            return None;
        }
        self.bytes += name.len() + service.size();
        let mut endpoint = endpoint_id(name);
        if endpoint != name {
            let hint = "names have letters, digits and - _ . ~";
            self.note(format!("{}: the endpoint is {}; {hint}", clip(name), clip(&endpoint)));
        }
        match self.endpoints.get(&endpoint) {
            None => {}
            // Two hosts of one service may begin alike.
            Some(&at) if self.listeners[at].1 == *service => return Some(at),
            Some(_) => {
                let taken = clip(&endpoint);
                endpoint = format!("{endpoint}-{}", self.listeners.len() + 1);
                let reason = format!(
                    "would reach the endpoint {taken}, which has another service or login; its own listener is {}",
                    clip(&endpoint)
                );
                self.protection(clip(source), reason);
            }
        }
        if service.node.contains_key("tls") {
            self.note(format!(
                "{}: its hosts are not served until the nodes have the snippet",
                clip(&endpoint)
            ));
        } else if service.has("protocol") && !service.has("remote_port") {
            let name = clip(&endpoint);
            self.note(format!(
                "{name}: has no public port; set `remote_port`, or use `piko forward tcp PORT {name}`; {SHARED_PORT}"
            ));
        } else if service.listener.get("remote_port").is_some_and(|port| port == "auto") {
            self.note(format!("{}: gets a port that the nodes choose; {SHARED_PORT}", clip(&endpoint)));
        }
        if service.node.contains_key("bandwidth") {
            self.note(format!(
                "{}: its bandwidth is not limited until the nodes have the snippet",
                clip(&endpoint)
            ));
        }
        if service.node.contains_key("headers") {
            self.note(format!(
                "{}: its headers are not edited until the nodes have the snippet",
                clip(&endpoint)
            ));
        }
        self.node.add_endpoint(&endpoint, &service.node);
        self.endpoints.insert(endpoint.clone(), self.listeners.len());
        self.listeners.push((endpoint, service.clone()));
        Some(self.listeners.len() - 1)
    }

    /// Writes the file and checks it as a configuration of type `T`.
    pub(crate) fn finish<T: ConfigSpec>(mut self) -> Translation {
        for (endpoint, route) in std::mem::take(&mut self.dropped_routes) {
            if self.endpoints.contains_key(&endpoint) {
                let reason =
                    format!("is not translated, so its requests would reach the endpoint {endpoint}");
                self.protection(route, reason);
            }
        }
        if self.listeners.is_empty() {
            self.error("no service could be translated, so the file has no listeners");
            let unused = std::mem::take(&mut self.protections);
            self.notes.extend(unused.iter().map(|(key, _)| format!("{key}: is not translated")));
        }
        self.note_ports();
        self.note("connect.url: set this to the URL of the nodes' upstream port");
        let mut listeners = Vec::new();
        for (index, (endpoint, service)) in std::mem::take(&mut self.listeners).into_iter().enumerate() {
            let hosts = self.hosts.remove(&index).map(Vec::from_iter);
            let mut listener = Mapping::from_iter([("endpoint_id".into(), endpoint.into())]);
            listener.extend(service.with("hosts", hosts).listener);
            listeners.push(listener);
        }
        let url = self.url.take().unwrap_or_else(|| "http://localhost:8001".into());
        let mut connect = Mapping::from_iter([("url".into(), url.into())]);
        if self.waits_for_nodes {
            connect.insert("timeout".into(), UNLIMITED_WAIT.into());
        }
        let root = Value::from(Mapping::from_iter([
            ("connect".into(), connect.into()),
            ("listeners".into(), listeners.into()),
        ]));
        self.report::<T>(root, |_| Vec::new())
    }

    fn note_ports(&mut self) {
        let port = |(_, service): &(String, Service)| {
            u16::try_from(service.listener.get("remote_port")?.as_u64()?).ok()
        };
        let ports = port_ranges(BTreeSet::from_iter(self.listeners.iter().filter_map(port)));
        if !ports.is_empty() {
            self.note(format!(
                "remote_port: the nodes refuse a port outside proxy.ports.range, which is 15000-15099 after `piko init`; \
                 make it include {}",
                ports.join(", ")
            ));
        }
    }

    /// Checks `root` as a configuration of type `T`, also with `check`, and adds the lost protections to it.
    pub(crate) fn report<T: ConfigSpec>(
        self,
        mut root: Value,
        check: impl Fn(&T) -> Vec<Invalid>,
    ) -> Translation {
        let mut errors = self.errors;
        if frp_template::is_in(&serde_json::to_string(&root).unwrap_or_default()) {
            let hint = "check it with `piko config check --expand-env`, and start with --config.expand-env";
            errors.push(format!("the file refers to environment variables as ${{NAME}}; {hint}"));
        } else {
            let invalid = validated(&root).map_or_else(|invalid| vec![invalid], |config| check(&config));
            errors.extend(invalid.iter().map(|invalid| format!("{}: {}", invalid.key, invalid.message)));
        }
        let shown = |message: &String| escape(&frp_template::unmark(message));
        if !self.protections.is_empty() {
            let mut keys: Vec<String> = self.protections.iter().map(|(key, _)| shown(key)).collect();
            keys.dedup();
            root[GUARDED] = keys.into();
        }
        let hint = format!("then remove `{GUARDED}`");
        Translation {
            yaml: frp_template::to_references(serde_yaml::to_string(&root).unwrap_or_default()),
            is_node: false,
            redacted_node_yaml: self
                .node
                .without_credentials()
                .and_then(NodeSnippet::into_yaml)
                .map(frp_template::to_references),
            node_yaml: self.node.into_yaml().map(frp_template::to_references),
            omitted: self.notes.iter().map(shown).collect(),
            kept: self.protections.iter().map(|(key, why)| shown(&format!("{key} {why}, {hint}"))).collect(),
            errors: errors.iter().map(shown).collect(),
        }
    }
}

/// Shortens a name for messages, which may repeat it for every key.
pub(crate) fn clip(name: &str) -> String {
    match name.char_indices().nth(128) {
        Some((end, _)) => format!("{}…", &name[..end]),
        None => name.to_owned(),
    }
}

/// `host:port`, with brackets around an IPv6 address.
pub(crate) fn host_port(host: &str, port: &str) -> String {
    match host.parse::<Ipv6Addr>() {
        Ok(_) => format!("[{host}]:{port}"),
        Err(_) => format!("{host}:{port}"),
    }
}

pub(crate) fn is_ip(host: &str) -> bool {
    host.parse::<IpAddr>().is_ok()
}

//! `config.yml` of cloudflared (<https://developers.cloudflare.com/tunnel>), for a locally managed tunnel.

use std::collections::HashMap;

use serde_yaml::{Mapping, Value};

use crate::agent::Agent;
use crate::paths::{self, NOT_FOUND, PathRule, ROOT, Sites, Target, WHOLE_SEGMENTS};
use crate::section::{Harmless, NO_EQUIVALENT, Section, USE_TOKEN};
use crate::service::Service;

/// Settings of the connector. They concern its connection to Cloudflare, not who reaches a service.
const CONNECTOR: [Harmless; 6] = [
    ("credentials-file credentials-contents cred-file origincert token token-file", USE_TOKEN),
    ("loglevel log-level logfile log-directory transport-loglevel proto-loglevel output", "see `log`"),
    ("metrics metrics-update-freq", "see `server`"),
    ("grace-period", "is `grace_period` here"),
    ("warp-routing", "private networks are not routed; publish each service as a listener"),
    (
        "api-url autoupdate-freq cacert compression-quality dns-resolver-addrs edge* features ha-connections \
         heartbeat-* icmpv4-src icmpv6-src label lb-pool management-* max-active-flows max-edge-addr-retries \
         no-autoupdate no-chunked-encoding no-prechecks pidfile post-quantum protocol proxy-connect* proxy-dns* \
         proxy-expect-continue-timeout proxy-keepalive-* proxy-no-happy-eyeballs proxy-tcp-keepalive \
         proxy-tls-timeout quic-* region retries rpc-timeout tag trace-output ui write-stream-timeout",
        NO_EQUIVALENT,
    ),
];

const ORIGIN: [Harmless; 3] = [
    ("connectTimeout tlsTimeout", "see `timeout` of a listener"),
    ("keepAliveConnections keepAliveTimeout tcpKeepAlive", "see `http_client`"),
    ("disableChunkedEncoding matchSNItoHost noHappyEyeballs", NO_EQUIVALENT),
];

/// The translated settings of an origin: in `originRequest`, and as flags.
const REQUEST_KEYS: [&str; 4] = ["httpHostHeader", "noTLSVerify", "caPool", "originServerName"];
const FLAGS: [&str; 4] = ["http-host-header", "no-tls-verify", "origin-ca-pool", "origin-server-name"];

/// Schemes of TCP services and their default ports.
const TCP: [(&str, u16); 4] = [("tcp", 7864), ("ssh", 22), ("rdp", 3389), ("smb", 445)];

/// Patterns of `path` that match every request.
const EVERY_PATH: [&str; 7] = ["/", "^/", ".*", "/*", "/.*", "^/.*", "^/.*$"];

/// Endings of `path` that match whole segments, as a route does.
const SEGMENT_END: [&str; 3] = ["(/.*)?$", "(/|$)", "($|/)"];

/// The translated part of `originRequest`.
struct Origin {
    host_header: Option<String>,
    skip_verify: Option<bool>,
    root_cas: Option<String>,
    server_name: Option<String>,
}

impl Origin {
    fn of(section: &Section, [host_header, skip_verify, root_cas, server_name]: [&'static str; 4]) -> Origin {
        // It only applies to https, where an agent negotiates HTTP/2 by itself.
        section.ignore(&["http2Origin", "http2-origin"]);
        Origin {
            host_header: section.text(host_header),
            skip_verify: section.flag(skip_verify),
            root_cas: section.text(root_cas),
            server_name: section.text(server_name),
        }
    }

    fn of_request(section: &Section) -> Origin {
        Origin::of(section, REQUEST_KEYS)
    }

    fn or(self, defaults: &Origin) -> Origin {
        Origin {
            host_header: self.host_header.or_else(|| defaults.host_header.clone()),
            skip_verify: self.skip_verify.or(defaults.skip_verify),
            root_cas: self.root_cas.or_else(|| defaults.root_cas.clone()),
            server_name: self.server_name.or_else(|| defaults.server_name.clone()),
        }
    }

    fn tls(&self) -> Option<Mapping> {
        let mut tls = Mapping::new();
        if self.skip_verify == Some(true) {
            tls.insert("insecure_skip_verify".into(), true.into());
        } else if let Some(roots) = &self.root_cas {
            tls.insert("root_cas".into(), roots.as_str().into());
        }
        tls.extend(self.server_name.iter().map(|name| ("server_name".into(), name.as_str().into())));
        (!tls.is_empty()).then_some(tls)
    }
}

/// Earlier rules by their host pattern: a host, `*.domain`, or `*`. The first rule that matches a request wins.
#[derive(Default)]
struct Rules(HashMap<String, (usize, String)>);

impl Rules {
    fn add(&mut self, host: &str, rule: &Section) {
        let position = self.0.len();
        self.0.entry(host.to_owned()).or_insert_with(|| (position, rule.name().to_owned()));
    }

    /// The name of the first rule whose pattern covers `host`.
    fn covering(&self, host: &str) -> Option<&String> {
        // A host name has at most 127 labels.
        let wildcards = host.rmatch_indices('.').take(127).map(|(dot, _)| format!("*{}", &host[dot..]));
        [host.to_owned(), "*".to_owned()]
            .into_iter()
            .chain(wildcards)
            .filter_map(|pattern| self.0.get(&pattern))
            .min()
            .map(|(_, name)| name)
    }
}

pub(crate) fn translate(root: &Value, agent: &mut Agent) {
    let file = Section::new(root, "");
    agent.note(
        "Access policies and firewall rules in Cloudflare's dashboard are not in this file; check them",
    );
    let tunnel = file.text("tunnel").or_else(|| file.text("name")).unwrap_or_else(|| "default".into());
    // cloudflared applies `originRequest` only to `ingress`, and its flags only to `url`.
    let has_rules = file.has("ingress");
    let request = file.section("originRequest");
    let of_rules = Origin::of_request(&request);
    let of_url = Origin::of(&file, FLAGS);
    let (defaults, ignored) = match has_rules {
        true => (of_rules, FLAGS.map(|key| file.has(key).then(|| file.key(key)))),
        false => (of_url, REQUEST_KEYS.map(|key| request.has(key).then(|| request.key(key)))),
    };
    for key in ignored.into_iter().flatten() {
        agent.note(format!(
            "{key}: cloudflared ignores it in a file {} `ingress`",
            if has_rules { "with" } else { "without" }
        ));
    }
    let url = file.text("url");
    let host = file.text("hostname");
    let url = url.map(|url| if url.contains("://") { url } else { format!("http://{url}") });
    let url = url.or_else(|| Some(format!("unix:{}", file.text("unix-socket")?)));
    match (file.list("ingress"), url) {
        ([], Some(url)) => match (service(&url, &defaults), host) {
            (Some(service), Some(host)) => agent.listen_on_host(&host, &service),
            (Some(service), None) => agent.listen(&tunnel, &service),
            (None, _) => agent.note("url: is not published: this kind of service has no equivalent"),
        },
        (rules, url) => {
            if url.is_some() {
                agent.note("url: is not published: `ingress` replaces it");
            }
            translate_rules(rules, &tunnel, &defaults, agent);
        }
    }
    request.finish(agent, &ORIGIN);
    file.finish(agent, &CONNECTOR);
}

fn translate_rules(rules: &[Value], tunnel: &str, defaults: &Origin, agent: &mut Agent) {
    let mut all_paths = Rules::default();
    let mut some_paths = Rules::default();
    // The host patterns and names of the rules that are not translated.
    let mut dropped = Vec::<(String, String)>::new();
    let mut sites = Sites::default();
    // The targets of the rules that may take the remaining paths of a site, by the rule's name.
    let mut fallbacks = HashMap::<String, Target>::new();
    for (index, rule) in rules.iter().enumerate() {
        let rule = Section::new(rule, format!("ingress[{index}]."));
        let host = rule.text("hostname").map_or_else(|| "*".to_owned(), |host| host.to_ascii_lowercase());
        let skip = |agent: &mut Agent, why: &str| {
            agent.note(format!("{} ({host}): is not published: {why}", rule.name()));
        };
        if let Some(earlier) = all_paths.covering(&host) {
            skip(agent, &format!("{earlier} takes all of its requests"));
            continue;
        }
        let request = rule.section("originRequest");
        let url = rule.text("service").unwrap_or_default();
        let service = service(&url, &Origin::of_request(&request).or(defaults));
        let status = url.strip_prefix("http_status:").and_then(|status| status.parse().ok());
        // Only an HTTP listener gets its hosts.
        let service = service.filter(|service| !host.starts_with("*.") || !service.has("protocol"));
        let target = service.clone().map(Target::Service);
        let target = target.or(status.map(Target::Status));
        if let Some(pattern) = rule.text("path").filter(|path| !EVERY_PATH.contains(&path.as_str())) {
            let path = if host.contains('*') { None } else { route_path(&pattern) };
            if status.is_some() || path.is_none() || target.is_none() {
                dropped.push((host.clone(), rule.name().to_owned()));
            }
            let (Some(path), Some(target)) = (path, target) else {
                some_paths.add(&host, &rule);
                skip(agent, "a route needs a host name, a literal path prefix, and a service or status");
                continue;
            };
            if !pattern.starts_with('^') || !SEGMENT_END.iter().any(|end| pattern.ends_with(end)) {
                agent.note(format!("{}: {WHOLE_SEGMENTS}", rule.key("path")));
            }
            sites.add(&host, PathRule { source: rule.name().to_owned(), path, target }, agent);
            request.finish(agent, &ORIGIN);
            rule.finish(agent, &[]);
            continue;
        }
        all_paths.add(&host, &rule);
        fallbacks.extend(target.map(|target| (rule.name().to_owned(), target)));
        if sites.contains(&host) {
            if service.is_none() {
                dropped.push((host.clone(), rule.name().to_owned()));
            }
            request.finish(agent, &ORIGIN);
            rule.finish(agent, &[]);
            continue;
        }
        let Some(service) = service else {
            dropped.push((host.clone(), rule.name().to_owned()));
            if host == "*" && url.starts_with("http_status:") {
                skip(agent, "the nodes respond to unknown names with `endpoint_unknown`");
            } else if host.starts_with("*.") {
                skip(agent, "a wildcard needs an HTTP service");
            } else {
                agent.drop_route(&host, rule.name());
                skip(agent, "this kind of service has no equivalent");
            }
            continue;
        };
        // A wildcard only gets the requests that no earlier rule took.
        let below =
            host.strip_prefix('*').and_then(|domain| dropped.iter().find(|(host, _)| host.ends_with(domain)));
        let bypassed = below.map(|(_, name)| name).or_else(|| some_paths.covering(&host));
        if let Some(earlier) = bypassed {
            let reason =
                format!("is not translated, so its requests would reach the service of {}", rule.name());
            agent.protection(earlier, reason);
        }
        if host == "*" {
            agent
                .note(format!("{}: has no hostname, so its endpoint is named after the tunnel", rule.name()));
            agent.listen(tunnel, &service);
        } else {
            agent.listen_on_host(&host, &service);
        }
        request.finish(agent, &ORIGIN);
        rule.finish(agent, &[]);
    }
    for (host, mut rules) in sites.into_hosts() {
        if let Some(source) = all_paths.covering(&host) {
            let target = fallbacks.get(source).cloned().unwrap_or(Target::Status(NOT_FOUND));
            rules.push(PathRule { source: source.clone(), path: ROOT.into(), target });
        }
        let Some(service) = paths::combine(rules, agent) else {
            agent.note(format!("{host}: is not published: none of its rules has a service"));
            continue;
        };
        if let Some(dropped) = some_paths.covering(&host) {
            agent.protection(dropped, format!("is not translated, so its requests would reach {host}"));
        }
        agent.listen_on_host(&host, &service);
    }
}

/// The route for a regular expression that is a literal prefix, such as `^/api` or `/static/.*`.
fn route_path(pattern: &str) -> Option<String> {
    let pattern = pattern.strip_prefix('^').unwrap_or(pattern);
    let mut endings = SEGMENT_END.into_iter().chain(["(/.*)?", ".*$", ".*", "/*"]);
    let literal = endings.find_map(|end| pattern.strip_suffix(end)).unwrap_or(pattern);
    paths::route_path(&literal.replace("\\.", ".").replace("\\/", "/")).filter(|path| path != ROOT)
}

fn service(url: &str, origin: &Origin) -> Option<Service> {
    let (scheme, rest) = url.split_once(':')?;
    let service = match scheme.to_ascii_lowercase().as_str() {
        "http" | "ws" => Service::http(format!("http:{rest}")),
        "https" | "wss" => Service::http(format!("https:{rest}")).with("tls", origin.tls()),
        "unix" => Service::http(format!("unix:{rest}")),
        scheme => {
            let (_, port) = TCP.iter().find(|(name, _)| *name == scheme)?;
            let addr = rest.trim_matches('/');
            let has_port = addr.contains(':') && !addr.ends_with(']');
            return Some(Service::tcp(if has_port { addr.to_owned() } else { format!("{addr}:{port}") }));
        }
    };
    Some(service.with("host_header", origin.host_header.clone()))
}

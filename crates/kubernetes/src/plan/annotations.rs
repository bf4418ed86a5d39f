//! The annotations of other controllers. A guard among them is translated, or closes its object.

use std::collections::{BTreeMap, BTreeSet};

use piko_agent::discovery::{Labels, Syntax};

use super::types::ObjectKind;

/// The predecessor of `spec.ingressClassName`.
pub(super) const CLASS: &str = "kubernetes.io/ingress.class";
/// The predecessor of `spec.loadBalancerSourceRanges`.
pub(super) const SOURCE_RANGES: &str = "service.beta.kubernetes.io/load-balancer-source-ranges";

/// Parts of the prefixes of Ingress controllers.
const CONTROLLERS: &str = "ingress nginx traefik haproxy konghq contour apisix pomerium zalando ambassador ngrok \
    higress citrix f5.com bunkerweb gke.io cloud.google.com openshift tailscale";
/// Parts of names that mean a guard, whoever reads them.
const GUARDS: &str = "auth whitelist white-list allowlist allow-list blacklist denylist deny-list blocklist \
    source-range cidr allowed-ip ip-allow ip-restrict saml oidc jwt mtls snippet middleware";
/// Parts of names that mean a guard, or a reference to something that may be one, to a controller.
const CONTROLLER_GUARDS: &str = "allow deny block access acl waf security protect firewall polic plugin filter \
    predicate condition limit-r limit-conn rate-limit ratelimit client-c client_c verify-client tls.options methods \
    headers. backend-config config-backend modules internal csrf";
/// Parts of names that contain one of those, and restrict nothing.
const HARMLESS: &str = "cors allow-http access-log ssl-policy negotiation-policy";
/// Parts of the names that a controller reads from an Ingress, and that are known to be no guard. Any other may be one.
const TUNING: &str = "timeout size buffer keepalive keep-alive retr next-upstream max-fails affinity sticky \
    session-cookie proxy-cookie hash-by balanc lb-method service-upstream upstream-vhost preserve- protocol \
    http-version http2 grpc websocket ssl tls https hsts cert secure-backends termination regex rewrite strip-path \
    app-root www-redirect proxy-redirect x-forwarded server-alias server-tokens gzip compress custom-http-errors \
    default-backend priority health success-codes target- listen-ports group.name group.order tags ip-address-type \
    static-ip url-map forwarding-rule backends frontendconfig opentracing opentelemetry";
/// Values that select a controller's public listeners.
const PUBLIC: [&str; 5] = ["web", "websecure", "http", "https", "internet-facing"];
/// The names of lists of client addresses.
const ADDRESS_LISTS: [&str; 6] = [
    "whitelist-source-range",
    "allowlist-source-range",
    "inbound-cidrs",
    "allow-list",
    "whitelist",
    "ip_whitelist",
];

type Annotations = BTreeMap<String, String>;

fn has_any(text: &str, parts: &str) -> bool {
    let text = text.to_ascii_lowercase();
    parts.split(' ').any(|part| text.contains(part))
}

fn split(name: &str) -> (&str, &str) {
    name.split_once('/').unwrap_or((name, name))
}

fn is_for_controller(name: &str) -> bool {
    has_any(split(name).0, CONTROLLERS)
}

/// Whether ignoring a controller's annotation of an Ingress is known to expose nothing.
fn is_tuning(key: &str, value: &str) -> bool {
    // A rewrite to `/public` confines clients to that part of the backend.
    let is_confining = key.contains("rewrite") && value.contains('/') && value.contains(char::is_alphabetic);
    !is_confining && (has_any(key, TUNING) || items(value).iter().all(|item| PUBLIC.contains(item)))
}

fn is_guard(kind: ObjectKind, name: &str, value: &str) -> bool {
    let (prefix, key) = split(name);
    let is_read = is_for_controller(name) || has_any(name, "load-balancer loadbalancer service.beta");
    let is_off = matches!(value.trim(), "" | "false" | "off") && !has_any(key, "allow public expose");
    let is_unknown = kind == ObjectKind::Ingress && is_for_controller(name) && !is_tuning(key, value);
    let is_metadata = matches!(prefix, "piko" | "checksum") || matches!(key, "author" | "authors");
    !(is_off || is_metadata || has_any(key, HARMLESS))
        && (is_unknown
            || has_any(key, GUARDS)
            || (is_read && (has_any(key, CONTROLLER_GUARDS) || value.eq_ignore_ascii_case("internal"))))
}

/// Whether a plan may depend on the annotation.
pub(crate) fn is_relevant_annotation(name: &str, value: &str) -> bool {
    [CLASS, SOURCE_RANGES].contains(&name)
        || has_any(name, "piko")
        || is_for_controller(name)
        || is_guard(ObjectKind::Ingress, name, value)
}

fn items(list: &str) -> BTreeSet<&str> {
    list.split([',', ' ', '\n']).filter(|item| !item.is_empty()).collect()
}

fn is_ignored(labels: &Labels, name: &str) -> bool {
    labels.get("ignore_annotations").is_some_and(|list| items(list).contains(name))
}

/// Parses an object's annotations, and notes those of other controllers that have no effect.
pub(super) fn parse(kind: ObjectKind, all: &Annotations, notes: &mut Vec<String>) -> Result<Labels, String> {
    let mut labels = Syntax::KUBERNETES.parse(all)?;
    let (mut guards, mut others) = (Vec::new(), Vec::new());
    for (name, value) in all {
        if is_ignored(&labels, name) || (kind == ObjectKind::Service && name == SOURCE_RANGES) {
            continue;
        }
        if is_for_controller(name) && ADDRESS_LISTS.contains(&split(name).1) {
            if items(value).is_empty() {
                return Err(format!("{name}: is empty; set a value, or remove it"));
            }
            labels.set_default("allow_ips", &Vec::from_iter(items(value)).join(","));
            if labels.get("allow_ips").map(items) != Some(items(value)) {
                return Err(format!("{name}: differs from another address list; keep one"));
            }
        } else if is_guard(kind, name, value) {
            guards.push(name.as_str());
        } else if is_for_controller(name) {
            others.push(name.as_str());
        }
    }
    if !others.is_empty() {
        let others = others.join(", ");
        let hint = if has_any(&others, "protocol secure-backends passthrough") {
            "; piko/scheme sets the backend's protocol"
        } else {
            ""
        };
        notes.push(format!("these annotations have no effect: {others}{hint}"));
    }
    refuse(&guards, "replace them with piko/allow_ips, piko/basic_auth or piko/logins").map(|()| labels)
}

/// Refuses the guards on a backend Service that an Ingress with `labels` would bypass. Those of a Service that Piko
/// publishes belong to its own listeners.
pub(super) fn check_backend(all: &Annotations, is_published: bool, labels: &Labels) -> Result<(), String> {
    let is_bypassed = |(name, value): &(&String, &String)| match Syntax::KUBERNETES.parse([(*name, *value)]) {
        Ok(own) if own.is_empty() => {
            is_for_controller(name)
                && !name.contains("load-balancer")
                && is_guard(ObjectKind::Service, name, value)
        }
        _ if is_published => false,
        Ok(own) => {
            Labels::GUARDS.iter().any(|key| own.get(key).is_some_and(|value| labels.get(key) != Some(value)))
        }
        Err(_) => true,
    };
    let names = all.iter().filter(is_bypassed).map(|(name, _)| name.as_str());
    refuse(&names.filter(|name| !is_ignored(labels, name)).collect::<Vec<_>>(), "move them to the Ingress")
}

fn refuse(guards: &[&str], hint: &str) -> Result<(), String> {
    if guards.is_empty() {
        return Ok(());
    }
    Err(format!(
        "has annotations that may be guards, and would not be enforced; {hint}, or list them in its \
         piko/ignore_annotations: {}",
        guards.join(",")
    ))
}

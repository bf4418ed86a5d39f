//! The rule that recognizes the guards of other proxies, in Docker labels and Kubernetes annotations. Piko does not
//! enforce them, so they close their object. A route's setting counts as a guard unless it is known to be harmless.
//!
//! The submodules reduce a container's labels to such settings.

mod caddy;
pub(super) mod container;
mod traefik;

use std::collections::BTreeSet;

/// Parts of the prefixes of Ingress controllers and other proxies.
const CONTROLLERS: &str = "ingress nginx traefik haproxy konghq contour apisix pomerium zalando ambassador ngrok \
    higress citrix f5.com bunkerweb gke.io cloud.google.com openshift tailscale caddy pangolin dockflare";
/// Parts of names that mean a guard, whoever reads them.
const GUARDS: &str = "auth whitelist white-list allowlist allow-list blacklist denylist deny-list blocklist \
    source-range cidr allowed-ip ip-allow ip-restrict saml oidc jwt mtls snippet middleware";
/// Parts of names that mean a guard, or a reference to something that may be one, to a controller.
const CONTROLLER_GUARDS: &str = "allow deny block access acl waf security protect firewall polic plugin filter \
    predicate condition limit-r limit-conn rate-limit ratelimit client-c client_c verify-client tls.options methods \
    headers. backend-config config-backend modules internal csrf";
/// Parts of names that look like a guard's, but restrict nothing.
const HARMLESS: &str = "cors allow-http access-log ssl-policy negotiation-policy";
/// Parts of the names that a controller reads for a route, and that are known to be no guard. Any other may be one.
const TUNING: &str = "timeout size buffer keepalive keep-alive retr next-upstream max-fails affinity sticky \
    session-cookie proxy-cookie hash-by balanc lb-method service-upstream upstream-vhost preserve- protocol \
    http-version http2 grpc websocket ssl tls https hsts cert secure-backends termination regex rewrite strip-path \
    app-root www-redirect proxy-redirect x-forwarded server-alias server-tokens gzip compress custom-http-errors \
    default-backend priority health success-codes target- listen-ports group.name group.order tags ip-address-type \
    static-ip url-map forwarding-rule backends frontendconfig opentracing opentelemetry";
/// Values that select a controller's public listeners.
const PUBLIC: [&str; 6] = ["web", "websecure", "web-secure", "http", "https", "internet-facing"];

/// What a setting configures.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Scope {
    /// A proxy's route to the service.
    Route,
    /// Something else of a proxy or a load balancer.
    Proxy,
    /// Any other program.
    Unknown,
}

/// Whether a setting may restrict access. `key` is its name without the prefix.
pub fn is_guard(scope: Scope, key: &str, value: &str) -> bool {
    let is_off = matches!(value.trim(), "" | "false" | "off") && !has_any(key, "allow public expose");
    let is_restriction = has_any(key, CONTROLLER_GUARDS) || value.eq_ignore_ascii_case("internal");
    let is_metadata = matches!(
        key.rsplit('.').next(),
        Some("author" | "authors" | "author-name" | "author-email" | "authoritative-source-url")
    );
    !(is_off || is_metadata || has_any(key, HARMLESS))
        && (has_any(key, GUARDS)
            || (scope != Scope::Unknown && is_restriction)
            || (scope == Scope::Route && !is_tuning(key, value)))
}

/// Whether ignoring a route's setting is known to expose nothing.
fn is_tuning(key: &str, value: &str) -> bool {
    // A rewrite to `/public` confines clients to that part of the backend.
    let is_confining = key.contains("rewrite") && value.contains('/') && value.contains(char::is_alphabetic);
    !is_confining && (has_any(key, TUNING) || items(value).iter().all(|item| PUBLIC.contains(item)))
}

/// Whether a prefix is that of a well-known proxy.
pub fn is_controller(prefix: &str) -> bool {
    has_any(prefix, CONTROLLERS)
}

/// Whether the text, in lowercase, contains any of the space-separated parts.
pub fn has_any(text: &str, parts: &str) -> bool {
    let text = text.to_ascii_lowercase();
    parts.split(' ').any(|part| text.contains(part))
}

/// Returns the items of a list with commas or spaces.
pub fn items(list: &str) -> BTreeSet<&str> {
    list.split([',', ' ', '\n']).filter(|item| !item.is_empty()).collect()
}

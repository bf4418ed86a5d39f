//! Proxy port settings: `proxy`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use piko_auth::AuthConfig;
use piko_login::LoginConfig;
use piko_net::tls::ServerTlsConfig;
use piko_telemetry::access_log::{AccessLogConfig, Side};
use piko_tunnel::limits;
use piko_units::{BindAddr, ByteSize, HumanDuration, Invalid};
use piko_wire::TenantId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::acme::{AcmeConfig, CertificateConfig};
use super::ineffective::check_auth;
use super::timeouts::DEFAULT_TIMEOUT;
use super::trusted_proxies::{self, TrustedProxies};
use super::values::{bind, check_domain};
use super::{ConnectionsConfig, LimitsConfig, PublicPortsConfig, PublicUrl};
use piko_policy::config::{AuthProviders, EndpointConfig};
use piko_policy::normal_domain;

/// The proxy port.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ProxyConfig {
    /// Listen address. `:8000` listens on all IPv4 and IPv6 interfaces. Port 0 picks a free port.
    pub bind_addr: BindAddr,
    /// Address shown in status output. Default: the listen address, or this machine's address when listening on all
    /// interfaces.
    pub advertise_addr: String,
    /// Timeout for response headers, measured from the last request byte transferred. It does not apply to requests
    /// that accept `text/event-stream`, or to gRPC calls, which use `grpc-timeout` if present. Unless this is
    /// changed, a TCP connection has one minute, and a request that has waited as long counts against its upstream's health
    /// until it gets a response. 0: no limit.
    pub timeout: HumanDuration,
    /// Policies and overrides by endpoint name or pattern, such as `my-endpoint: {timeout: 1h}` or `"acme/*": {…}`.
    /// See docs/reference/policies/README.md.
    pub endpoints: BTreeMap<String, EndpointConfig>,
    /// OpenID Connect and GitHub providers by name, for `access.any_of` and agents' listeners. See
    /// docs/guides/login.md.
    pub logins: BTreeMap<String, LoginConfig>,
    /// Addresses or networks (`10.0.0.0/8`) of proxies whose `X-Forwarded-…`, `X-Real-IP` and `Forwarded` headers are
    /// trusted. For all other clients, the node overwrites these headers. `[]`: trust none. Default: loopback and
    /// private networks, of which only loopback can report an address that passes an allow list.
    pub trusted_proxies: Vec<String>,
    /// Require a PROXY protocol header on connections from `trusted_proxies` (HAProxy: `send-proxy-v2`; AWS Network
    /// Load Balancer: `proxy_protocol_v2.enabled`). Their connections are closed if it is missing, so list only the
    /// load balancers there.
    pub proxy_protocol: bool,
    /// Domains whose subdomains select an endpoint: with `example.com`, `my-endpoint.example.com` selects
    /// `my-endpoint`. Empty: the first label of any host selects the endpoint.
    #[schemars(example = ["example.com"])]
    pub domains: Vec<String>,
    /// Read a host such as `3000--box.example.com` as port 3000 of the endpoint `box`, whose listener has
    /// `destinations`. Such a host then never selects an endpoint named `3000--box`.
    pub port_hosts: bool,
    /// Public URL of this port, which agents display: `https://*.example.com`, where `*` is the endpoint (see
    /// `domains`), or `https://gateway.example.com`. Default: the first of `domains` without a port (except under
    /// `localhost`), using `https` if this port has a certificate.
    pub public_url: String,
    /// How long a request waits for an upstream if its endpoint has just lost its last one. A node that starts alone also
    /// gives its agents this long to reconnect. 0: do not wait.
    pub endpoint_grace: HumanDuration,
    /// Host name under which agents may also connect through this port, such as `agents.example.com`. Needs TLS.
    pub agent_host: String,
    /// Where `auth` requires no token, let anyone reach TCP and UDP endpoints by name, as `piko forward` does. Public
    /// ports and TLS hosts are not affected.
    pub anonymous_forward: bool,
    /// Public TCP and UDP ports of endpoints.
    pub ports: PublicPortsConfig,
    /// Concurrency limits.
    pub limits: LimitsConfig,
    /// Limits on client connections.
    pub connections: ConnectionsConfig,
    /// HTTP settings for client connections.
    pub http: HttpConfig,
    /// Handling of `x-request-id`, which identifies a request in logs. `take`: preserve a valid ID from the client (a
    /// single value of up to 128 visible ASCII characters), otherwise generate one. `make`: always generate one.
    /// `pass`: forward the header unchanged and never generate one.
    pub request_id: RequestIds,
    /// Add a `Server-Timing` response header with the time spent in this node, in queues, in failed attempts and at the
    /// upstream. It is visible to every client.
    pub server_timing: bool,
    /// Access log, one line per request.
    pub access_log: AccessLogConfig,
    /// HTML error pages for browsers. Other clients receive JSON.
    pub error_pages: ErrorPagesConfig,
    /// Client authentication. A token grants access to the endpoints it names.
    pub auth: AuthConfig,
    /// Per-tenant domains and client keys: `acme: {domains: [acme.example.com], auth: {…}}`. A tenant with `auth`
    /// accepts only its own tokens.
    pub tenants: BTreeMap<String, ProxyTenantConfig>,
    /// TLS on this port. HTTP/2 is negotiated with ALPN.
    pub tls: ServerTlsConfig,
    /// More certificates, selected by the name that the client requests (SNI): `[{cert: a.pem, key: a.key}]`. Other
    /// clients get `tls.cert`, or else the first of these.
    pub certificates: Vec<CertificateConfig>,
    /// Automatic certificates, for names that no certificate file covers.
    pub acme: AcmeConfig,
    /// Listen address of a plain HTTP port, such as `:80`, that redirects to HTTPS and serves `http-01` challenges.
    /// Redirects use the port of `public_url`, or else of `bind_addr`. Default: none.
    pub redirect_bind_addr: Option<BindAddr>,
}

/// Pages shown to browsers (`Accept: text/html`) for errors that nodes and agents generate.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ErrorPagesConfig {
    /// Directory of templates, read at startup and on reload. The first match is used: `CODE.html`
    /// (`no_upstream.html`), `STATUS.html` (`502.html`), then `error.html`. Variables: `{{status}}`, `{{code}}`,
    /// `{{words}}` (the message) and `{{request_id}}`. Default: a built-in page.
    pub dir: Option<PathBuf>,
}

/// Client settings of one tenant.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ProxyTenantConfig {
    /// Domains that belong to the tenant, including all subdomains. The first label of a direct subdomain selects the
    /// endpoint.
    pub domains: Vec<String>,
    /// Authentication of this tenant's clients. Without a key, `proxy.auth` applies.
    pub auth: AuthConfig,
}

/// HTTP settings for client connections.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct HttpConfig {
    /// Timeout for receiving request headers, including the TLS handshake. Measured from the start of the connection
    /// or, once a further request has begun, from the end of the previous one. 0: no limit.
    pub read_header_timeout: HumanDuration,
    /// Idle timeout while reading a request body. 0: no limit, which allows slow uploads.
    pub read_timeout: HumanDuration,
    /// How long pending response data may wait for a client that is not reading. An idle event stream is not affected.
    /// TCP connections and WebSockets get ten times as long. 0: no limit, so a stalled client holds its connection
    /// indefinitely.
    pub write_timeout: HumanDuration,
    /// Keep-alive timeout between requests. Keep it above the load balancer's idle timeout (Google Cloud: 600s), or
    /// clients will see sporadic 502s.
    pub idle_timeout: HumanDuration,
    /// Maximum size of request headers, counting names, values and 32 bytes per header. Requests that exceed it or have
    /// more than 500 headers receive 431. From 1KiB to 128KiB; 0 or a larger value means 128KiB.
    pub max_header_bytes: ByteSize,
    /// Handling of header names with an underscore: `drop`, `pass` or `reject` (400). CGI, WSGI and PHP treat
    /// `X_Tenant` and `X-Tenant` as the same header, so a client could spoof headers set by the node or a plugin.
    pub underscore_headers: UnderscoreHeaders,
}

/// Handling of the `x-request-id` request header.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RequestIds {
    /// Preserve a valid ID, otherwise generate one.
    #[default]
    Take,
    /// Always generate an ID.
    Make,
    /// Forward the header unchanged and never generate an ID.
    Pass,
}

/// Handling of request headers whose names contain an underscore.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum UnderscoreHeaders {
    /// Remove the header.
    #[default]
    Drop,
    /// Forward the header.
    Pass,
    /// Respond with 400.
    Reject,
}

impl Default for ProxyConfig {
    fn default() -> Self {
        ProxyConfig {
            bind_addr: bind(":8000"),
            advertise_addr: String::new(),
            timeout: DEFAULT_TIMEOUT,
            endpoints: BTreeMap::new(),
            logins: BTreeMap::new(),
            trusted_proxies: trusted_proxies::default_ranges(),
            proxy_protocol: false,
            domains: Vec::new(),
            public_url: String::new(),
            endpoint_grace: HumanDuration::secs(1),
            agent_host: String::new(),
            anonymous_forward: true,
            port_hosts: false,
            ports: PublicPortsConfig::default(),
            limits: LimitsConfig::default(),
            connections: ConnectionsConfig::default(),
            http: HttpConfig::default(),
            request_id: RequestIds::default(),
            server_timing: false,
            access_log: AccessLogConfig::default(),
            error_pages: ErrorPagesConfig::default(),
            auth: AuthConfig::default(),
            tenants: BTreeMap::new(),
            tls: ServerTlsConfig::default(),
            certificates: Vec::new(),
            acme: AcmeConfig::default(),
            redirect_bind_addr: None,
        }
    }
}

impl HttpConfig {
    /// `max_header_bytes`, capped at what fits through a tunnel.
    pub(crate) fn header_limit(&self) -> usize {
        let configured = usize::try_from(self.max_header_bytes.0).ok().filter(|bytes| *bytes > 0);
        configured.unwrap_or(usize::MAX).min(limits::MAX_MESSAGE_HEADERS)
    }

    pub(super) fn warning(&self) -> Option<String> {
        let configured = self.max_header_bytes;
        let limit = ByteSize(self.header_limit() as u64);
        (configured > limit).then(|| {
            format!("proxy.http.max_header_bytes: {configured} does not fit through a tunnel; the limit is {limit}")
        })
    }

    /// Returns whether headers with an underscore in their name are forwarded.
    pub fn passes_underscores(&self) -> bool {
        self.underscore_headers == UnderscoreHeaders::Pass
    }
}

impl Default for HttpConfig {
    fn default() -> Self {
        HttpConfig {
            read_header_timeout: HumanDuration::secs(10),
            read_timeout: HumanDuration::secs(0),
            write_timeout: HumanDuration::secs(300),
            idle_timeout: HumanDuration::secs(620),
            max_header_bytes: ByteSize(limits::MAX_MESSAGE_HEADERS as u64),
            underscore_headers: UnderscoreHeaders::default(),
        }
    }
}

impl ProxyConfig {
    pub(super) fn validate(&self) -> Result<(), Invalid> {
        self.auth.validate("proxy.auth")?;
        self.validate_tls()?;
        self.access_log.validate("proxy.access_log", Side::Node)?;
        for domain in &self.domains {
            check_domain("proxy.domains", domain)?;
        }
        for (id, tenant) in &self.tenants {
            tenant.validate(id)?;
        }
        for (name, login) in &self.logins {
            login.validate(&format!("proxy.logins.{name}"))?;
        }
        if let Some((name, _)) =
            self.logins.iter().find(|(_, login)| login.callback.is_some() && self.domains.is_empty())
        {
            let message = "needs proxy.domains, which limits the hosts that a login is handed over to";
            return Err(Invalid::new(format!("proxy.logins.{name}.callback"), message));
        }
        self.validate_endpoints(&self.endpoints, self.requires_tokens())?;
        TrustedProxies::parse(&self.trusted_proxies)?;
        if self.proxy_protocol && self.trusted_proxies.is_empty() {
            let message = "applies only to proxy.trusted_proxies, which is empty";
            return Err(Invalid::new("proxy.proxy_protocol", message));
        }
        PublicUrl::parse(&self.public_url)?;
        self.ports.validate()?;
        self.limits.validate()?;
        self.connections.validate("proxy.connections")?;
        if self.http.header_limit() < 1 << 10 {
            return Err(Invalid::new("proxy.http.max_header_bytes", "must be from 1KiB to 128KiB"));
        }
        Ok(())
    }

    /// Returns whether the proxy port uses TLS, with certificates from files or from ACME.
    pub fn has_tls(&self) -> bool {
        self.tls.cert.is_some() || !self.certificates.is_empty() || self.acme.is_enabled()
    }

    fn validate_tls(&self) -> Result<(), Invalid> {
        // `client_cas` needs a certificate, but from any source.
        let only_client_cas = self.tls.cert.is_none()
            && self.tls.key.is_none()
            && self.tls.client_cas.as_ref().is_some_and(|path| !path.as_os_str().is_empty());
        if !(only_client_cas && self.has_tls()) {
            self.tls.validate("proxy.tls")?;
        }
        if self.redirect_bind_addr.is_some() && !self.has_tls() {
            let message = "redirects to HTTPS, so it needs proxy.tls, proxy.certificates or proxy.acme";
            return Err(Invalid::new("proxy.redirect_bind_addr", message));
        }
        self.acme.validate(self.redirect_bind_addr.is_some())
    }

    /// The URL of `host` on this port. Only a local one has the port's number, because a load balancer's is unknown.
    pub(super) fn bound_url(&self, host: &str) -> Option<PublicUrl> {
        let scheme = if self.has_tls() { "https" } else { "http" };
        let port = Some(self.bind_addr.socket().port())
            .filter(|port| *port != 0 && host.rsplit('.').next() == Some("localhost"));
        let port = port.map(|port| format!(":{port}")).unwrap_or_default();
        PublicUrl::parse(&format!("{scheme}://{host}{port}")).ok().flatten()
    }

    /// The public URL of this port.
    pub(crate) fn public(&self) -> Option<PublicUrl> {
        let by_domain = || self.bound_url(&format!("*.{}", normal_domain(self.domains.first()?)));
        // Validation has already rejected an invalid URL.
        PublicUrl::parse(&self.public_url).ok().flatten().or_else(by_domain)
    }

    /// Whether clients need a token, for at least one tenant.
    pub(crate) fn requires_tokens(&self) -> bool {
        self.auth.is_enabled() || self.tenants.values().any(|tenant| tenant.auth.is_enabled())
    }

    /// Returns the tenants with their parsed IDs. A tenant with an invalid ID, which validation refuses, is skipped.
    pub fn tenants(&self) -> impl Iterator<Item = (TenantId, &ProxyTenantConfig)> {
        self.tenants.iter().filter_map(|(id, tenant)| Some((id.parse().ok()?, tenant)))
    }

    /// Validates policies for this port. `has_token_keys` is whether it or any tenant has keys.
    pub(crate) fn validate_endpoints(
        &self,
        endpoints: &BTreeMap<String, EndpointConfig>,
        has_token_keys: bool,
    ) -> Result<(), Invalid> {
        let providers = AuthProviders { logins: &self.logins, has_token_keys, has_tls: self.has_tls() };
        piko_policy::config::validate(endpoints, &providers, self.http.passes_underscores())
    }
}

impl ProxyTenantConfig {
    pub(crate) fn validate(&self, id: &str) -> Result<(), Invalid> {
        let key = format!("proxy.tenants.{id}");
        id.parse::<TenantId>().map_err(|e| Invalid::new(&key, e.to_string()))?;
        self.auth.validate(&format!("{key}.auth"))?;
        check_auth(&format!("{key}.auth"), &self.auth)?;
        for domain in &self.domains {
            check_domain(&format!("{key}.domains"), domain)?;
        }
        Ok(())
    }
}

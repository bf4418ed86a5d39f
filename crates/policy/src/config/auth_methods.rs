//! Settings of the `basic_auth`, `client_cert`, `forward_auth` and `plugin` methods of `access.any_of`.

use std::path::{Path, PathBuf};

use http::uri::{Authority, PathAndQuery};
use http::{HeaderName, HeaderValue, Uri};
use piko_net::tls::ClientTlsConfig;
use piko_units::{HumanDuration, Invalid};
use piko_wire::{EndpointKey, headers};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use url::Url;

use crate::matcher::claims::ClaimsConfig;

/// HTTP basic authentication (RFC 7617).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BasicAuthConfig {
    /// An htpasswd file with bcrypt (`htpasswd -B`) or Argon2 hashes. Read at startup and on reload.
    pub file: PathBuf,
    /// The realm in the `WWW-Authenticate` challenge.
    #[serde(default = "default_realm")]
    pub realm: String,
}

fn default_realm() -> String {
    "Restricted".into()
}

impl BasicAuthConfig {
    pub(crate) fn validate(&self, key: &str) -> Result<(), Invalid> {
        require_path(key, "file", &self.file)?;
        self.challenge().map(drop).map_err(|message| Invalid::new(format!("{key}.realm"), message))
    }

    /// Builds the value of `WWW-Authenticate`.
    pub(crate) fn challenge(&self) -> Result<HeaderValue, String> {
        let realm = &self.realm;
        let is_plain = realm.bytes().all(|byte| matches!(byte, b' '..=b'~') && !b"\"\\".contains(&byte));
        let challenge = HeaderValue::try_from(format!("Basic realm=\"{realm}\", charset=\"UTF-8\""));
        match challenge {
            Ok(challenge) if is_plain => Ok(challenge),
            _ => Err(format!(
                "{realm:?} is not a valid realm; use printable ASCII without quotes or backslashes"
            )),
        }
    }
}

/// Authentication by TLS client certificate. Requires `proxy.tls`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ClientCertConfig {
    /// PEM file with the CAs that issue client certificates, or with the client certificates themselves. Read at
    /// startup and on reload.
    pub ca_file: PathBuf,
    /// Allow only certificates whose common name, or a DNS, email or URI subject alternative name, matches one of these
    /// globs. If empty, any certificate from `ca_file` is allowed.
    #[serde(default, deserialize_with = "super::not_null::not_null")]
    pub names: Vec<String>,
}

impl ClientCertConfig {
    pub(crate) fn validate(&self, key: &str) -> Result<(), Invalid> {
        require_path(key, "ca_file", &self.ca_file)?;
        if self.names.iter().any(String::is_empty) {
            let message = "contains an empty name; write a name or a glob such as *.devices.example.com";
            return Err(Invalid::new(format!("{key}.names"), message));
        }
        Ok(())
    }
}

fn require_path(key: &str, field: &str, path: &Path) -> Result<(), Invalid> {
    if path.as_os_str().is_empty() {
        return Err(Invalid::new(format!("{key}.{field}"), "is empty; set the path of a file"));
    }
    Ok(())
}

/// Authorization of each request by an external service, such as oauth2-proxy or Authelia. Set `url` or `endpoint`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ForwardAuthConfig {
    /// The URL of the auth service, such as `http://127.0.0.1:4180/oauth2/auth`.
    pub url: Option<String>,
    /// The endpoint of an auth service behind a tunnel, as `NAME` or `TENANT/NAME`.
    pub endpoint: Option<String>,
    /// The path and query to request from `endpoint`. Default: `/`.
    pub path: Option<String>,
    /// Headers to copy from the auth service's 2xx response to the request. Clients cannot set them.
    pub copy_headers: Vec<String>,
    /// The value of `X-Forwarded-Host`. Default: the host that the client sent. Set it if the auth service has
    /// different rules for different hosts, because a client can reach an endpoint under several host names.
    pub host: Option<String>,
    /// How long to wait for the auth service's complete response.
    pub timeout: HumanDuration,
    /// TLS for an `https` URL.
    pub tls: ClientTlsConfig,
}

impl Default for ForwardAuthConfig {
    fn default() -> Self {
        ForwardAuthConfig {
            url: None,
            endpoint: None,
            path: None,
            copy_headers: Vec::new(),
            host: None,
            timeout: HumanDuration::secs(5),
            tls: ClientTlsConfig::default(),
        }
    }
}

/// The parsed values of a [`ForwardAuthConfig`].
#[derive(Debug)]
pub(crate) struct ForwardAuthSettings {
    /// The target of the auth request. It is an absolute URL, or only a path if there is an endpoint.
    pub(crate) uri: Uri,
    pub(crate) endpoint: Option<EndpointKey>,
    pub(crate) copy_headers: Vec<HeaderName>,
    pub(crate) host: Option<String>,
}

impl ForwardAuthConfig {
    pub(crate) fn validate(&self, key: &str) -> Result<(), Invalid> {
        self.parse(key).map(drop)
    }

    pub(crate) fn parse(&self, key: &str) -> Result<ForwardAuthSettings, Invalid> {
        let invalid = |field: &str, message: &str| Invalid::new(format!("{key}.{field}"), message);
        let (uri, endpoint) = match (&self.url, &self.endpoint) {
            (Some(_), None) if self.path.is_some() => {
                return Err(invalid("path", "applies only to endpoint; append the path to url"));
            }
            (Some(url), None) => (parse_url(url).map_err(|message| invalid("url", message))?, None),
            (None, Some(endpoint)) => {
                let path = parse_path(self.path.as_deref().unwrap_or("/"));
                let endpoint = parse_endpoint(endpoint).map_err(|message| invalid("endpoint", &message))?;
                (path.map_err(|message| invalid("path", &message))?, Some(endpoint))
            }
            _ => return Err(Invalid::new(key, "set exactly one of url and endpoint")),
        };
        self.tls.validate(&format!("{key}.tls"))?;
        if self.tls != ClientTlsConfig::default() && uri.scheme_str() != Some("https") {
            return Err(invalid("tls", "applies only to an https url; change the url or remove tls"));
        }
        if self.timeout.get().is_zero() {
            return Err(invalid("timeout", "must be more than 0"));
        }
        if let Some(host) = &self.host
            && (host.contains('@') || host.parse::<Authority>().is_err())
        {
            return Err(invalid("host", &format!("{host:?} is not a host; write it like shop.example.com")));
        }
        let copy_headers =
            parse_headers(&self.copy_headers).map_err(|message| invalid("copy_headers", &message))?;
        Ok(ForwardAuthSettings { uri, endpoint, copy_headers, host: self.host.clone() })
    }
}

/// The users of a plugin that are allowed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct PluginRuleConfig {
    /// A name in `plugins`. The plugin needs the hook `on-authenticate`, and its `endpoints` must match this entry.
    pub name: String,
    /// Required claims, such as `{groups: [partners]}`. Empty: every client that the plugin allows.
    #[serde(default, deserialize_with = "super::not_null::not_null")]
    pub claims: ClaimsConfig,
    /// Headers that only the plugin may set. The client's copies are removed, whichever method admits the request.
    #[serde(default)]
    pub copy_headers: Vec<String>,
}

impl PluginRuleConfig {
    pub(crate) fn parse_copy_headers(&self) -> Result<Vec<HeaderName>, String> {
        parse_headers(&self.copy_headers)
    }
}

/// Parses the URL of an auth service. The errors do not quote it, since it may contain a password.
fn parse_url(text: &str) -> Result<Uri, &'static str> {
    const INVALID: &str = "is not a valid URL; write it like http://127.0.0.1:4180/oauth2/auth";
    let url = Url::parse(text).ok().filter(|url| matches!(url.scheme(), "http" | "https")).ok_or(INVALID)?;
    if !url.username().is_empty() || url.password().is_some() {
        return Err(
            "must not contain credentials, since the client's Authorization header is sent; use tls.cert",
        );
    }
    url.as_str().parse().map_err(|_| INVALID)
}

fn parse_path(text: &str) -> Result<Uri, String> {
    match text.parse::<PathAndQuery>() {
        Ok(path) if text.starts_with('/') => Ok(Uri::from(path)),
        _ => Err(format!("{text:?} is not a valid path; write it like /oauth2/auth")),
    }
}

fn parse_endpoint(text: &str) -> Result<EndpointKey, String> {
    match text.parse::<EndpointKey>() {
        Ok(key) if key.endpoint.is_wildcard() => Err(format!("{text:?} is a wildcard; name one endpoint")),
        Ok(key) => Ok(key),
        Err(error) => Err(format!("{text:?} is not a valid endpoint: {error}")),
    }
}

fn parse_headers(texts: &[String]) -> Result<Vec<HeaderName>, String> {
    let mut names = Vec::new();
    for text in texts {
        let name = parse_header(text)?;
        if !names.contains(&name) {
            names.push(name);
        }
    }
    Ok(names)
}

fn parse_header(text: &str) -> Result<HeaderName, String> {
    let name = HeaderName::try_from(text)
        .map_err(|_| format!("{text:?} is not a valid header name; use letters, digits and dashes"))?;
    if headers::is_not_forwarded(&name) || name.as_str().starts_with("x-piko-") {
        return Err(format!("{text:?} is a hop-by-hop or internal header; remove it from the list"));
    }
    Ok(name)
}

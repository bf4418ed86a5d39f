//! Configuration of one login.

use std::collections::BTreeMap;
use std::path::PathBuf;

use piko_net::tls::ClientTlsConfig;
use piko_units::{HumanDuration, Invalid, Secret};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use url::Url;

/// The paths that [`Logins::serve`](crate::Logins::serve) handles, on every host.
pub const PATH_PREFIX: &str = "/.piko/login/";
pub(crate) const CALLBACK_PATH: &str = "/.piko/login/callback";
pub(crate) const HANDOVER_PATH: &str = "/.piko/login/handover";
pub(crate) const LOGOUT_PATH: &str = "/.piko/login/logout";

/// Parameters that the flow depends on.
const RESERVED_PARAMS: [&str; 9] = [
    "client_id",
    "code_challenge",
    "code_challenge_method",
    "nonce",
    "redirect_uri",
    "response_mode",
    "response_type",
    "scope",
    "state",
];

const DEFAULT_SCOPES: [&str; 3] = ["openid", "email", "profile"];
const GITHUB_SCOPES: &str = "read:org user:email";
const GITHUB_URL: &str = "https://github.com";

/// The protocol of a provider.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ProviderKind {
    /// OpenID Connect.
    #[default]
    Oidc,
    /// GitHub or GitHub Enterprise.
    Github,
}

/// What follows the deletion of a session.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum LogoutMode {
    /// RP-initiated logout, if the provider has it.
    #[default]
    Provider,
    /// Amazon Cognito's own logout.
    Cognito,
    /// Nothing: the user stays logged in at the provider.
    Local,
}

/// An identity provider, and the client that is registered there for this cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct LoginConfig {
    /// `oidc` for OpenID Connect, or `github`.
    pub provider: ProviderKind,
    /// The provider's issuer URL, exactly as in its discovery document, such as `https://accounts.google.com`. Required
    /// for `oidc`.
    pub issuer: String,
    /// For `oidc`: the URL of the discovery document, which may have a query. If unset, `/.well-known/openid-configuration`
    /// under `issuer`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub discovery_url: Option<String>,
    /// For `github`: the address of GitHub Enterprise, such as `https://github.example.com`. If unset, github.com.
    pub base_url: Option<String>,
    /// The client ID. Required.
    #[serde(deserialize_with = "piko_units::text_or_number")]
    pub client_id: String,
    /// The client secret. A public client has none.
    pub client_secret: Secret,
    /// File with the client secret. Read at start and on reload.
    pub client_secret_file: Option<PathBuf>,
    /// Scopes to request. `oidc` always includes `openid`. For `github`, the default is `read:org` and `user:email`.
    pub scopes: Vec<String>,
    /// Additional parameters of the authorization request, such as `prompt: consent`.
    pub auth_params: BTreeMap<String, String>,
    /// One redirect URI for all endpoints, such as `https://login.example.com/.piko/login/callback`. Its host must reach
    /// the cluster. If unset, each host uses its own `/.piko/login/callback`, which must be registered at the provider.
    pub callback: Option<String>,
    /// Where a logout continues: `provider` (RP-initiated logout), `cognito`, or `local` to stay logged in at the provider.
    pub logout: LogoutMode,
    /// Where browsers go after logout. Register it at the provider as a post-logout redirect URI.
    pub logout_redirect: Option<String>,
    /// Time from login until the user must log in again. Refreshing does not extend it.
    pub session_lifetime: HumanDuration,
    /// TLS settings for the provider, such as a private CA.
    pub tls: ClientTlsConfig,
}

impl Default for LoginConfig {
    fn default() -> LoginConfig {
        LoginConfig {
            provider: ProviderKind::Oidc,
            issuer: String::new(),
            discovery_url: None,
            base_url: None,
            client_id: String::new(),
            client_secret: Secret::default(),
            client_secret_file: None,
            scopes: DEFAULT_SCOPES.map(String::from).to_vec(),
            auth_params: BTreeMap::new(),
            callback: None,
            logout: LogoutMode::Provider,
            logout_redirect: None,
            session_lifetime: HumanDuration::secs(12 * 3600),
            tls: ClientTlsConfig::default(),
        }
    }
}

impl LoginConfig {
    /// Validates the settings without opening any file. `key` is the path of this section in the configuration.
    ///
    /// # Errors
    /// The first invalid setting.
    pub fn validate(&self, key: &str) -> Result<(), Invalid> {
        let invalid = |field: &str, message: &str| Err(Invalid::new(format!("{key}.{field}"), message));
        if let Some((field, message)) = self.provider_error() {
            return invalid(field, message);
        }
        if self.client_id.is_empty() {
            return invalid("client_id", "required; use the ID of the client registered at the provider");
        }
        if let Some(file) = &self.client_secret_file {
            if !self.client_secret.is_empty() {
                return invalid("client_secret_file", "set only one of client_secret and client_secret_file");
            }
            if file.as_os_str().is_empty() {
                return invalid("client_secret_file", "the path is empty; name a file or remove the key");
            }
        }
        if self.scopes.iter().any(|scope| scope.is_empty() || !scope.bytes().all(|b| b.is_ascii_graphic())) {
            return invalid("scopes", "expected one scope per item, such as [openid, email]");
        }
        if let Some(name) = self.auth_params.keys().find(|name| RESERVED_PARAMS.contains(&name.as_str())) {
            return invalid(&format!("auth_params.{name}"), "the node sets this parameter; remove it");
        }
        if self.auth_params.contains_key("max_age") {
            if self.provider == ProviderKind::Github {
                return invalid("auth_params.max_age", "GitHub ignores this parameter; remove it");
            }
            if self.max_age().is_none() {
                return invalid("auth_params.max_age", "expected a number of seconds, such as \"3600\"");
            }
        }
        if let Some(callback) = &self.callback
            && http_url(callback).is_none_or(|url| url.path() != CALLBACK_PATH || url.query().is_some())
        {
            return invalid(
                "callback",
                &format!("expected a URL like https://login.example.com{CALLBACK_PATH}"),
            );
        }
        if self.logout_redirect.as_deref().is_some_and(|url| http_url(url).is_none()) {
            return invalid("logout_redirect", "expected a URL, such as https://www.example.com/");
        }
        if self.logout == LogoutMode::Cognito && self.logout_redirect.is_none() {
            return invalid("logout", "cognito needs logout_redirect, one of the app client's sign-out URLs");
        }
        if self.session_lifetime.get().as_secs() == 0 {
            return invalid("session_lifetime", "must be at least 1s, such as 12h");
        }
        self.tls.validate(&format!("{key}.tls"))
    }

    fn provider_error(&self) -> Option<(&'static str, &'static str)> {
        let url = http_url(self.provider_url()).filter(|url| url.query().is_none());
        let has_secret = !self.client_secret.is_empty() || self.client_secret_file.is_some();
        Some(match (self.provider, url) {
            (ProviderKind::Oidc, _) if self.base_url.is_some() => {
                ("base_url", "is only for `provider: github`")
            }
            (ProviderKind::Github, _) if self.discovery_url.is_some() => {
                ("discovery_url", "is not for GitHub")
            }
            _ if self.discovery_url.as_deref().is_some_and(|url| http_url(url).is_none()) => (
                "discovery_url",
                "expected a URL, such as https://id.example.com/.well-known/openid-configuration",
            ),
            (ProviderKind::Oidc, None) if self.issuer.contains('?') => {
                ("issuer", "an issuer has no query; if discovery needs one, set discovery_url")
            }
            (ProviderKind::Oidc, None) => {
                ("issuer", "expected the provider's issuer URL, such as https://id.example.com")
            }
            (ProviderKind::Oidc, Some(url)) if url.host_str() == Some("github.com") => {
                ("issuer", "GitHub has no OpenID Connect login; replace this key with `provider: github`")
            }
            (ProviderKind::Oidc, _) if self.issuer.ends_with("/.well-known/openid-configuration") => {
                ("issuer", "remove /.well-known/openid-configuration from the URL")
            }
            (ProviderKind::Github, _) if !self.issuer.is_empty() => {
                ("issuer", "GitHub has no issuer; for GitHub Enterprise, set base_url")
            }
            (ProviderKind::Github, None) => {
                ("base_url", "expected a URL, such as https://github.example.com")
            }
            (ProviderKind::Github, _) if !has_secret => {
                ("client_secret_file", "GitHub requires the client secret")
            }
            (ProviderKind::Github, _) if self.logout == LogoutMode::Cognito => {
                ("logout", "is not for GitHub")
            }
            _ => return None,
        })
    }

    /// The issuer, or the address of GitHub.
    pub fn provider_url(&self) -> &str {
        match self.provider {
            ProviderKind::Oidc => &self.issuer,
            ProviderKind::Github => self.base_url.as_deref().unwrap_or(GITHUB_URL),
        }
    }

    /// Whether anyone can create an account at the provider, as far as that is known.
    pub fn is_public(&self) -> bool {
        [GITHUB_URL, "https://accounts.google.com", "https://gitlab.com"]
            .contains(&self.provider_url().trim_end_matches('/'))
    }

    /// The URL that the provider sends browsers to after a login that starts at `origin`.
    pub fn redirect_uri(&self, origin: &str) -> String {
        self.callback.clone().unwrap_or_else(|| format!("{origin}{CALLBACK_PATH}"))
    }

    /// The `max_age` of an authorization request, in seconds.
    pub(crate) fn max_age(&self) -> Option<u64> {
        self.auth_params.get("max_age")?.parse().ok()
    }

    /// The `scope` of an authorization request.
    pub(crate) fn scope(&self) -> String {
        let others = self.scopes.iter().map(String::as_str).filter(|scope| *scope != "openid");
        match self.provider {
            ProviderKind::Oidc => ["openid"].into_iter().chain(others).collect::<Vec<_>>().join(" "),
            ProviderKind::Github if self.scopes == DEFAULT_SCOPES => GITHUB_SCOPES.to_owned(),
            ProviderKind::Github => self.scopes.join(" "),
        }
    }

    /// The client secret, from the configuration or its file.
    pub(crate) fn load_secret(&self, key: &str) -> Result<Secret, String> {
        let Some(path) = &self.client_secret_file else { return Ok(self.client_secret.clone()) };
        match piko_units::file::read_secret(path) {
            Ok(secret) if secret.is_empty() => {
                Err(format!("{key}.client_secret_file: {} is empty", path.display()))
            }
            Ok(secret) => Ok(Secret::from(secret)),
            Err(error) => Err(format!("{key}.client_secret_file: cannot read {}: {error}", path.display())),
        }
    }
}

pub(crate) fn http_url(text: &str) -> Option<Url> {
    let url = Url::parse(text).ok()?;
    let is_plain = url.username().is_empty() && url.password().is_none() && url.fragment().is_none();
    (is_plain && matches!(url.scheme(), "http" | "https")).then_some(url)
}

//! Access rules: `proxy.endpoints.NAME.access`.

use std::collections::BTreeMap;

use piko_login::LoginConfig;
use piko_units::Invalid;
use piko_wire::DestinationList;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::auth_methods::{BasicAuthConfig, ClientCertConfig, ForwardAuthConfig, PluginRuleConfig};
use super::not_null::not_null;
use crate::matcher::claims::ClaimsConfig;
use crate::matcher::networks::Networks;

/// Who may reach an endpoint. The rules of every matching pattern apply.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct AccessConfig {
    /// Addresses or networks that may connect. Omitted: all.
    #[serde(deserialize_with = "not_null", skip_serializing_if = "Option::is_none")]
    pub allow_ips: Option<Vec<String>>,
    /// Addresses or networks that are denied, even if `allow_ips` includes them.
    pub deny_ips: Vec<String>,
    /// Authentication methods, of which one must succeed. They replace `proxy.auth` for this endpoint.
    #[serde(deserialize_with = "not_null", skip_serializing_if = "Option::is_none")]
    pub any_of: Option<Vec<AuthMethodConfig>>,
    /// Destinations that clients may name, written like a listener's `destinations`, which also apply. Names are not
    /// resolved, and for HTTP only the port is compared. Omitted: all.
    #[serde(deserialize_with = "not_null", skip_serializing_if = "Option::is_none")]
    pub allow_destinations: Option<Vec<String>>,
    /// `false`: only count and log the requests that these rules would deny. `proxy.auth` then still applies.
    pub enforce: bool,
}

/// One authentication method. Set exactly one key.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct AuthMethodConfig {
    /// A browser session from one of `proxy.logins`.
    pub login: Option<LoginRuleConfig>,
    /// A bearer token, verified with the keys of `proxy.auth` or the tenant.
    pub token: Option<TokenRuleConfig>,
    /// A user name and password.
    pub basic_auth: Option<BasicAuthConfig>,
    /// A TLS client certificate.
    pub client_cert: Option<ClientCertConfig>,
    /// Any client from these addresses or networks.
    pub ips: Option<Vec<String>>,
    /// The decision of an auth service.
    pub forward_auth: Option<ForwardAuthConfig>,
    /// The decision of a plugin's `on-authenticate`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub plugin: Option<PluginRuleConfig>,
}

/// The users of a login that are allowed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct LoginRuleConfig {
    /// A name in `proxy.logins`.
    pub name: String,
    /// Required claims, such as `{groups: [sales]}`. Empty: every user of the provider.
    #[serde(default, deserialize_with = "not_null")]
    pub claims: ClaimsConfig,
}

/// The tokens that are allowed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct TokenRuleConfig {
    /// Required claims, such as `{scope: [shop]}`. A token with a `piko` claim must also permit the endpoint.
    #[serde(deserialize_with = "not_null")]
    pub claims: ClaimsConfig,
}

/// The parts of `proxy` that methods refer to.
pub struct AuthProviders<'a> {
    /// The logins of `proxy.logins`, by name.
    pub logins: &'a BTreeMap<String, LoginConfig>,
    /// Whether the port or a tenant has keys to verify tokens with.
    pub has_token_keys: bool,
    /// Whether the port has a certificate.
    pub has_tls: bool,
}

impl Default for AccessConfig {
    fn default() -> Self {
        AccessConfig {
            allow_ips: None,
            deny_ips: Vec::new(),
            any_of: None,
            allow_destinations: None,
            enforce: true,
        }
    }
}

impl AccessConfig {
    pub(super) fn validate(&self, key: &str, providers: &AuthProviders<'_>) -> Result<(), Invalid> {
        if let Some(ips) = &self.allow_ips {
            check_allowed(ips, &format!("{key}.allow_ips"))?;
        }
        Networks::parse(&self.deny_ips).map_err(|e| Invalid::new(format!("{key}.deny_ips"), e))?;
        if let Some(items) = &self.allow_destinations {
            let key = format!("{key}.allow_destinations");
            if items.is_empty() {
                return Err(Invalid::new(key, "is empty; list at least one destination, or remove the key"));
            }
            DestinationList::parse(items)
                .map_err(|(i, e)| Invalid::new(format!("{key}[{i}]"), format!("{:?} {e}", items[i])))?;
        }
        if self.any_of.as_ref().is_some_and(Vec::is_empty) {
            return Err(Invalid::new(format!("{key}.any_of"), "is empty; add a method, or remove the key"));
        }
        for (i, method) in self.any_of.iter().flatten().enumerate() {
            method.validate(&format!("{key}.any_of[{i}]"), providers)?;
        }
        Ok(())
    }
}

impl AuthMethodConfig {
    fn validate(&self, key: &str, providers: &AuthProviders<'_>) -> Result<(), Invalid> {
        let AuthMethodConfig { login, token, basic_auth, client_cert, ips, forward_auth, plugin } = self;
        let is_set = [
            login.is_some(),
            token.is_some(),
            basic_auth.is_some(),
            client_cert.is_some(),
            ips.is_some(),
            forward_auth.is_some(),
            plugin.is_some(),
        ];
        if is_set.into_iter().filter(|is_set| *is_set).count() != 1 {
            return Err(Invalid::new(
                key,
                "set exactly one of login, token, basic_auth, client_cert, ips, forward_auth and plugin in each \
                 list item; for any valid token, write `token: {}`",
            ));
        }

        let key = |name: &str| format!("{key}.{name}");
        if let Some(login) = login {
            login.validate(&key("login"), providers)?;
        }
        if let Some(token) = token {
            if !providers.has_token_keys {
                return Err(Invalid::new(key("token"), "needs keys to verify tokens with; set proxy.auth"));
            }
            check_claims(&token.claims, &key("token"))?;
        }
        if let Some(basic) = basic_auth {
            basic.validate(&key("basic_auth"))?;
        }
        if let Some(cert) = client_cert {
            if !providers.has_tls {
                let message = "needs TLS on the proxy port; set proxy.tls.cert and key";
                return Err(Invalid::new(key("client_cert"), message));
            }
            cert.validate(&key("client_cert"))?;
        }
        if let Some(ips) = ips {
            check_allowed(ips, &key("ips"))?;
        }
        if let Some(forward) = forward_auth {
            forward.validate(&key("forward_auth"))?;
        }
        if let Some(plugin) = plugin {
            check_claims(&plugin.claims, &key("plugin"))?;
            plugin
                .parse_copy_headers()
                .map_err(|message| Invalid::new(key("plugin.copy_headers"), message))?;
        }
        Ok(())
    }
}

impl LoginRuleConfig {
    fn validate(&self, key: &str, providers: &AuthProviders<'_>) -> Result<(), Invalid> {
        let Some(login) = providers.logins.get(&self.name) else {
            let known = Vec::from_iter(providers.logins.keys().map(String::as_str)).join(", ");
            return Err(Invalid::new(
                format!("{key}.name"),
                format!("{:?} is not in proxy.logins [{known}]", self.name),
            ));
        };
        for (claim, values) in &self.claims {
            for value in values {
                login
                    .check_rule(claim, &value.pattern())
                    .map_err(|message| Invalid::new(format!("{key}.claims.{claim}"), message))?;
            }
        }
        check_claims(&self.claims, key)
    }
}

/// Validates an allow list. An empty one is rejected, since it is more likely a templating mistake than a way to deny
/// everyone.
fn check_allowed(ips: &[String], key: &str) -> Result<(), Invalid> {
    if ips.is_empty() {
        return Err(Invalid::new(key, "is empty; list at least one address, or remove the key"));
    }
    Networks::parse(ips).map(drop).map_err(|e| Invalid::new(key, e))
}

fn check_claims(claims: &ClaimsConfig, key: &str) -> Result<(), Invalid> {
    match claims.iter().find(|(_, values)| values.is_empty()) {
        Some((name, _)) => {
            Err(Invalid::new(format!("{key}.claims.{name}"), "is empty; list the accepted values"))
        }
        None => Ok(()),
    }
}

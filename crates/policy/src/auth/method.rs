//! One compiled item of `access.any_of`.

use std::collections::HashMap;
use std::fmt::Debug;
use std::sync::Arc;

use http::{HeaderName, HeaderValue};

use super::basic::BasicAuth;
use super::client_cert::ClientCert;
use super::forward::ForwardAuth;
use super::plugin::PluginMethod;
use crate::config::AuthMethodConfig;
use crate::matcher::claims::ClaimRules;
use crate::matcher::networks::Networks;

pub(crate) enum Method {
    Login {
        name: String,
        rules: ClaimRules,
    },
    Token(ClaimRules),
    Ips(Networks),
    Plugin(PluginMethod),
    Basic(Arc<BasicAuth>),
    ClientCert(Arc<ClientCert>),
    Forward(Arc<ForwardAuth>),
    /// A stand-in for `basic_auth`, `client_cert` or `forward_auth`, by name, in a simulation that opens no files.
    Unloaded(&'static str),
}

/// The loaded methods by their configuration, so that many endpoints can share a file, a cache and a connection pool.
#[derive(Default)]
pub(crate) struct Loaded {
    basic: HashMap<String, Arc<BasicAuth>>,
    client_cert: HashMap<String, Arc<ClientCert>>,
    forward: HashMap<String, Arc<ForwardAuth>>,
}

impl Loaded {
    pub(crate) fn has_client_certs(&self) -> bool {
        !self.client_cert.is_empty()
    }

    /// Forgets the auth services that no entry uses any more.
    pub(crate) fn prune(&mut self) {
        self.forward.retain(|_, method| Arc::strong_count(method) > 1);
    }
}

impl Method {
    /// Compiles a validated method. Without `loaded`, no file is opened.
    pub(crate) fn new(config: &AuthMethodConfig, loaded: Option<&mut Loaded>) -> Result<Method, String> {
        Ok(match (config, loaded) {
            (AuthMethodConfig { login: Some(login), .. }, _) => {
                Method::Login { name: login.name.clone(), rules: ClaimRules::new(&login.claims) }
            }
            (AuthMethodConfig { token: Some(token), .. }, _) => Method::Token(ClaimRules::new(&token.claims)),
            (AuthMethodConfig { plugin: Some(config), .. }, _) => Method::Plugin(PluginMethod::new(config)?),
            (AuthMethodConfig { basic_auth: Some(config), .. }, Some(loaded)) => {
                let users = share(&mut loaded.basic, &config.file, |_| BasicAuth::load(config))?;
                Method::Basic(Arc::new(users.with_realm_of(config)?))
            }
            (AuthMethodConfig { client_cert: Some(config), .. }, Some(loaded)) => {
                Method::ClientCert(share(&mut loaded.client_cert, config, ClientCert::load)?)
            }
            (AuthMethodConfig { forward_auth: Some(config), .. }, Some(loaded)) => {
                Method::Forward(share(&mut loaded.forward, config, ForwardAuth::load)?)
            }
            (AuthMethodConfig { basic_auth: Some(_), .. }, None) => Method::Unloaded("basic_auth"),
            (AuthMethodConfig { client_cert: Some(_), .. }, None) => Method::Unloaded("client_cert"),
            (AuthMethodConfig { forward_auth: Some(_), .. }, None) => Method::Unloaded("forward_auth"),
            // Validation requires exactly one method, so only `ips` is left. Without it, the list admits nobody.
            (AuthMethodConfig { ips, .. }, _) => {
                Method::Ips(Networks::parse(ips.as_deref().unwrap_or_default())?)
            }
        })
    }

    /// The configuration key, which is also the value of `x-piko-auth-method`.
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Method::Login { .. } => "login",
            Method::Token(_) => "token",
            Method::Ips(_) => "ips",
            Method::Plugin(_) => "plugin",
            Method::Basic(_) => "basic_auth",
            Method::ClientCert(_) => "client_cert",
            Method::Forward(_) => "forward_auth",
            Method::Unloaded(name) => name,
        }
    }

    pub(crate) fn summary(&self) -> String {
        match self {
            Method::Login { name, rules } => format!("login {name}{rules}"),
            Method::Token(rules) => format!("token{rules}"),
            Method::Ips(networks) => format!("ips: {networks}"),
            Method::Plugin(plugin) => format!("plugin {}{}", plugin.name, plugin.rules),
            _ => self.name().to_owned(),
        }
    }

    /// Whether this `Authorization` value is meant for this method, and so not for the service.
    pub(crate) fn owns(&self, authorization: &HeaderValue) -> bool {
        matches!(self, Method::Basic(basic) if basic.owns(authorization))
    }

    /// Returns the headers that only this method may set.
    pub(crate) fn reserved_headers(&self) -> &[HeaderName] {
        match self {
            Method::Forward(forward) => forward.copied_headers(),
            Method::Plugin(plugin) => &plugin.copy_headers,
            _ => &[],
        }
    }

    /// Whether code outside the node decides. That code sees the whole request, so it is asked again after each change.
    pub(crate) fn is_external(&self) -> bool {
        matches!(self, Method::Forward(_) | Method::Plugin(_) | Method::Unloaded("forward_auth"))
    }
}

/// Returns the method that is loaded for an equal configuration, or else loads and remembers it.
fn share<C: Debug, T>(
    loaded: &mut HashMap<String, Arc<T>>,
    config: &C,
    load: impl FnOnce(&C) -> Result<T, String>,
) -> Result<Arc<T>, String> {
    let key = format!("{config:?}");
    if let Some(method) = loaded.get(&key) {
        return Ok(method.clone());
    }
    Ok(loaded.entry(key).or_insert(Arc::new(load(config)?)).clone())
}

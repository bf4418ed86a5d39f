//! A listener's options, from the host's arguments and the `PIKO_*` variables.

use std::collections::HashMap;
use std::time::Duration;

use piko_agent::ListenOptions;
use piko_agent::config::{AgentConfig, HumanDuration};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use crate::error::Error;

/// The host language's conventions for options.
#[derive(Clone, Copy)]
pub enum Dialect {
    /// `snake_case` names, and durations in seconds.
    Python,
    /// `camelCase` names, and durations in milliseconds.
    JavaScript,
}

pub(crate) struct Options {
    pub(crate) config: AgentConfig,
    pub(crate) listen: ListenOptions,
    /// The service to forward to. Without one, the host accepts the connections.
    pub(crate) addr: Option<String>,
    pub(crate) has_token_provider: bool,
    pub(crate) trusted_proxies: Vec<String>,
}

/// The host's call. It passes the environment too, since reading it here could race with the host's `setenv`.
#[derive(Deserialize)]
struct Call {
    endpoint: String,
    addr: Option<String>,
    has_token_provider: bool,
    options: Map<String, Value>,
    env: HashMap<String, String>,
}

impl Options {
    pub(crate) fn parse(json: &str, dialect: Dialect) -> Result<Options, Error> {
        // Serde's message is left out, because it may quote a token.
        let Call { endpoint, addr, has_token_provider, options, env } =
            serde_json::from_str(json).map_err(|_| {
                Error::config("arguments", "the endpoint and all text must be valid Unicode strings")
            })?;
        let mut source = Source { options, env, dialect };
        if source.env.contains_key("PIKO_BASIC_AUTH") {
            let problem =
                "only applies to `piko agent http`, so this listener would be unprotected; unset it";
            return Err(Error::config("PIKO_BASIC_AUTH", problem));
        }
        source.choose_credentials(has_token_provider)?;
        let config = agent_config(&mut source)?;
        let listen = listen_options(&mut source, endpoint)?;
        let trusted_proxies = source.take("trusted_proxies", Kind::List)?.unwrap_or_default();
        match source.options.keys().next() {
            Some(name) => Err(Error::config(name, "unknown option")),
            None => Ok(Options { config, listen, addr, has_token_provider, trusted_proxies }),
        }
    }
}

fn agent_config(source: &mut Source) -> Result<AgentConfig, Error> {
    let mut config = AgentConfig::default();
    let connect = &mut config.connect;
    source.set(&mut connect.url, "url", "PIKO_CONNECT_URL", Kind::Text)?;
    source.set(&mut connect.token, "token", "PIKO_CONNECT_TOKEN", Kind::Text)?;
    source.set(&mut connect.token_file, "token_file", "PIKO_CONNECT_TOKEN_FILE", Kind::Text)?;
    source.set(&mut connect.tenant_id, "tenant", "PIKO_CONNECT_TENANT_ID", Kind::Text)?;
    source.set(&mut connect.timeout, "connect_timeout", "PIKO_CONNECT_TIMEOUT", Kind::Duration)?;
    source.set(&mut connect.tunnels, "tunnels", "PIKO_CONNECT_TUNNELS", Kind::Integer)?;
    source.set(&mut connect.headers, "headers", "PIKO_CONNECT_HEADERS", Kind::List)?;
    source.set(&mut connect.transport, "transport", "PIKO_CONNECT_TRANSPORT", Kind::Text)?;
    source.set(&mut connect.proxy_url, "proxy_url", "PIKO_CONNECT_PROXY_URL", Kind::Text)?;
    let tls = &mut connect.tls;
    source.set(&mut tls.root_cas, "ca_file", "PIKO_CONNECT_TLS_ROOT_CAS", Kind::Text)?;
    source.set(&mut tls.cert, "cert_file", "PIKO_CONNECT_TLS_CERT", Kind::Text)?;
    source.set(&mut tls.key, "key_file", "PIKO_CONNECT_TLS_KEY", Kind::Text)?;
    source.set(&mut tls.server_name, "server_name", "PIKO_CONNECT_TLS_SERVER_NAME", Kind::Text)?;
    source.set(&mut config.timeout, "timeout", "PIKO_TIMEOUT", Kind::Duration)?;
    source.set(&mut config.grace_period, "grace_period", "PIKO_GRACE_PERIOD", Kind::Duration)?;
    Ok(config)
}

fn listen_options(source: &mut Source, endpoint: String) -> Result<ListenOptions, Error> {
    let is_tcp = source.take("tcp", Kind::Boolean)?.unwrap_or(false);
    let mut listen = if is_tcp { ListenOptions::tcp(endpoint) } else { ListenOptions::http(endpoint) };
    if let Some(hosts) = source.take::<Vec<String>>("hosts", Kind::List)? {
        listen = listen.hosts(hosts);
    }
    if let Some(port) = source.take("remote_port", Kind::Integer)? {
        listen = listen.remote_port(port);
    }
    if let Some(priority) = source.take("priority", Kind::Integer)? {
        listen = listen.priority(priority);
    }
    if let Some(ranges) = source.take::<Vec<String>>("allow_ips", Kind::List)? {
        if ranges.is_empty() {
            let problem = "is empty; leave it out to allow all addresses";
            return Err(Error::config(&source.spell("allow_ips"), problem));
        }
        listen = listen.allow_ips(ranges);
    }
    Ok(listen)
}

/// The type of an option. It is checked before deserializing, whose errors quote a value of the wrong type.
#[derive(Clone, Copy)]
enum Kind {
    Text,
    Boolean,
    Integer,
    List,
    Duration,
}

struct Source {
    /// The options that are not consumed yet.
    options: Map<String, Value>,
    env: HashMap<String, String>,
    dialect: Dialect,
}

impl Source {
    /// Allows one source of tokens among the options, which overrides all in the environment.
    fn choose_credentials(&mut self, has_token_provider: bool) -> Result<(), Error> {
        let names = ["token", "token_file", "token_provider"].map(|name| self.spell(name));
        let given = names.iter().filter(|name| self.options.contains_key(*name)).count();
        match given + usize::from(has_token_provider) {
            0 => {}
            1 => self.env.retain(|name, _| !name.starts_with("PIKO_CONNECT_TOKEN")),
            _ => return Err(Error::config(&names.join(", "), "set only one of these")),
        }
        Ok(())
    }

    /// Sets `field` from the option, or else from the variable unless that is empty.
    fn set<T: DeserializeOwned>(
        &mut self,
        field: &mut T,
        name: &str,
        variable: &str,
        kind: Kind,
    ) -> Result<(), Error> {
        if let Some(value) = self.take(name, kind)? {
            *field = value;
        } else if let Some(text) = self.env.get(variable).filter(|text| !text.is_empty()) {
            let value = match kind {
                Kind::Text | Kind::Duration => text.as_str().into(),
                Kind::Boolean | Kind::Integer => text.parse().unwrap_or_else(|_| text.as_str().into()),
                Kind::List => text.split(',').collect(),
            };
            *field = serde_json::from_value(value).map_err(|error| Error::config(variable, error))?;
        }
        Ok(())
    }

    fn take<T: DeserializeOwned>(&mut self, name: &str, kind: Kind) -> Result<Option<T>, Error> {
        let name = self.spell(name);
        let Some(value) = self.options.remove(&name) else { return Ok(None) };
        let value = self
            .check(value, kind)
            .map_err(|expected| Error::config(&name, format!("must be {expected}")))?;
        serde_json::from_value(value).map(Some).map_err(|error| Error::config(&name, error))
    }

    /// Returns the value as the configuration file would have it, or what was expected instead.
    fn check(&self, value: Value, kind: Kind) -> Result<Value, &'static str> {
        let is_list =
            |value: &Value| value.as_array().is_some_and(|items| items.iter().all(Value::is_string));
        match kind {
            Kind::Text if !value.is_string() => Err("a string"),
            Kind::Boolean if !value.is_boolean() => Err("a boolean"),
            Kind::Integer if !value.is_u64() => Err("an integer, 0 or more"),
            Kind::List if !is_list(&value) => Err("a list of strings"),
            Kind::Duration => {
                let (scale, expected) = match self.dialect {
                    Dialect::Python => (1.0, "a number of seconds, more than 0"),
                    Dialect::JavaScript => (1e-3, "a number of milliseconds, more than 0"),
                };
                let duration =
                    value.as_f64().and_then(|number| Duration::try_from_secs_f64(number * scale).ok());
                let duration = duration.filter(|duration| !duration.is_zero()).ok_or(expected)?;
                Ok(format!("{}ns", HumanDuration::saturating(duration).get().as_nanos()).into())
            }
            _ => Ok(value),
        }
    }

    /// Converts a `snake_case` name to the dialect's.
    fn spell(&self, name: &str) -> String {
        match (self.dialect, name.split_once('_')) {
            (Dialect::JavaScript, Some((first, rest))) => {
                format!("{first}{}{}", rest[..1].to_uppercase(), self.spell(&rest[1..]))
            }
            _ => name.into(),
        }
    }
}

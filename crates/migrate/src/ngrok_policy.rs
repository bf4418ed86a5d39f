//! Access rules of an ngrok endpoint: the modules of version 2, and traffic policies.

use serde_yaml::{Mapping, Value};

use crate::agent::Agent;
use crate::headers::{Headers, Side};
use crate::ngrok_expression as expression;
use crate::node::GITHUB;
use crate::paths::{self, ROOT, WHOLE_SEGMENTS};
use crate::section::{self, Harmless, Section};
use crate::service::Service;

/// ngrok's OAuth providers that have a fixed issuer, and GitHub.
const ISSUERS: [(&str, &str); 3] =
    [("google", "https://accounts.google.com"), ("gitlab", "https://gitlab.com"), ("github", GITHUB)];

const LOGIN: [Harmless; 3] = [
    ("client_secret", "is not copied; put it in the login's `client_secret_file` on the nodes"),
    ("scopes oauth_scopes", "see `scopes` of the login on the nodes"),
    ("auth_id auth_cookie_domain allow_cors_preflight", section::NO_EQUIVALENT),
];

/// The rules of one endpoint. All of them apply to every request.
#[derive(Default)]
pub(crate) struct Policy {
    allow_ips: Vec<String>,
    deny_ips: Vec<String>,
    /// The name of a login of the nodes.
    login: Option<String>,
    allow_emails: Vec<String>,
    basic_auth: Option<Value>,
    headers: Headers,
    /// Routes of the nodes, each with the name of its action.
    forwards: Vec<(String, Value)>,
}

impl Policy {
    pub(crate) fn of(endpoint: &Section, agent: &mut Agent) -> Policy {
        let mut policy = Policy::default();
        for key in ["ip_restriction", "ip_restrictions"] {
            let module = endpoint.section(key);
            policy.restrict_ips(&module, ["allow_cidrs", "deny_cidrs"], agent);
            module.finish(agent, &[]);
        }
        for key in ["oauth", "oidc"].into_iter().filter(|key| endpoint.has(key)) {
            let module = endpoint.section(key);
            if policy.add_login(&module, agent) {
                policy.allow_emails = emails(&module);
                module.finish(agent, &LOGIN);
            }
        }
        for (key, side) in [("request_header", Side::Request), ("response_header", Side::Response)] {
            let module = endpoint.section(key);
            policy.headers.remove(&module.key("remove"), side, module.texts("remove"));
            module.take("add", |lines| {
                policy.headers.write(&module.key("add"), side, "add", &fields(lines)?).then_some(())
            });
            module.finish(agent, &[]);
        }
        for key in ["traffic_policy", "policy"] {
            let phases = endpoint.section(key);
            for phase in ["on_tcp_connect", "on_http_request", "inbound", "on_http_response", "outbound"] {
                let side = if matches!(phase, "on_http_response" | "outbound") {
                    Side::Response
                } else {
                    Side::Request
                };
                for (index, rule) in phases.list(phase).iter().enumerate() {
                    policy.add_rule(rule, side, &format!("{}[{index}]", phases.key(phase)), agent);
                }
            }
            phases.finish(agent, &[]);
        }
        policy
    }

    fn add_rule(&mut self, value: &Value, side: Side, name: &str, agent: &mut Agent) {
        let rule = Section::new(value, format!("{name}."));
        rule.ignore(&["name"]);
        let conditions = rule.texts("expressions");
        let actions = rule.list("actions");
        if actions.is_empty() {
            return agent.protection(name, section::UNTRANSLATED);
        }
        for (index, action) in actions.iter().enumerate() {
            let action = Section::new(action, format!("{name}.actions[{index}]."));
            let config = action.section("config");
            let kind = action.text("type").unwrap_or_default();
            let mut harmless: &[Harmless] = &[];
            let is_translated = match (kind.as_str(), conditions.as_slice()) {
                ("add-headers", []) => config
                    .take("headers", Value::as_mapping)
                    .is_some_and(|fields| self.headers.write(action.name(), side, "add", fields)),
                ("remove-headers", []) => {
                    self.headers.remove(action.name(), side, config.texts("headers"));
                    true
                }
                _ if side == Side::Response => false,
                ("restrict-ips", []) if config.flag("enforce") != Some(false) => {
                    self.restrict_ips(&config, ["allow", "deny"], agent);
                    true
                }
                ("oauth" | "openid-connect", []) => {
                    if !self.add_login(&config, agent) {
                        continue;
                    }
                    harmless = &LOGIN;
                    true
                }
                ("basic-auth", []) => self.add_basic_auth(&config),
                ("deny" | "custom-response", [condition]) => {
                    config.ignore(&["status_code", "content", "body", "headers"]);
                    self.restrict_emails(condition)
                }
                ("forward-internal", [] | [_]) => {
                    self.add_forward(action.name(), &config, conditions.first(), agent)
                }
                _ => false,
            };
            if is_translated {
                config.finish(agent, harmless);
                action.finish(agent, &[]);
            } else {
                agent.protection(action.name(), section::UNTRANSLATED);
            }
        }
        rule.finish(agent, &[]);
    }

    fn restrict_ips(&mut self, config: &Section, [allow, deny]: [&'static str; 2], agent: &mut Agent) {
        // A second list narrows the first, which one list cannot express. It is left over as a protection.
        if self.allow_ips.is_empty() {
            self.allow_ips = config.texts(allow);
        }
        let denied = config.texts(deny);
        if !denied.is_empty() {
            agent.node_protection(&config.key(deny), "denies addresses");
            self.deny_ips.extend(denied);
        }
    }

    /// Returns whether the login was translated. If not, it is recorded as a protection.
    fn add_login(&mut self, config: &Section, agent: &mut Agent) -> bool {
        let provider = config.text("provider").unwrap_or_default();
        let known = ISSUERS.iter().find(|(name, _)| provider.eq_ignore_ascii_case(name));
        let issuer = known.map(|(_, issuer)| (*issuer).to_owned()).or_else(|| config.text("issuer_url"));
        let reason = match issuer {
            Some(_) if self.login.is_some() => "is a second login, which a listener cannot require",
            Some(issuer) => {
                self.login = Some(agent.login(&issuer, config.text("client_id")));
                return true;
            }
            None => "needs a login with the provider's OpenID Connect issuer, or else `forward_auth`",
        };
        agent.protection(config.name(), reason);
        false
    }

    fn add_basic_auth(&mut self, config: &Section) -> bool {
        if self.basic_auth.is_some() || config.flag("enforce") == Some(false) {
            return false;
        }
        self.basic_auth = basic_auth(config.texts("credentials"));
        config.ignore(&["realm"]);
        self.basic_auth.is_some()
    }

    fn restrict_emails(&mut self, condition: &str) -> bool {
        if self.login.is_none() || !self.allow_emails.is_empty() {
            return false;
        }
        self.allow_emails = expression::emails_not_denied(condition).unwrap_or_default();
        !self.allow_emails.is_empty()
    }

    fn add_forward(
        &mut self,
        name: &str,
        config: &Section,
        condition: Option<&String>,
        agent: &mut Agent,
    ) -> bool {
        let path = match condition {
            Some(condition) => expression::path_prefix(condition).and_then(paths::route_path),
            None => Some(ROOT.to_owned()),
        };
        let url = config.text("url").unwrap_or_default();
        let host = url.strip_prefix("https://").or_else(|| url.strip_prefix("http://"));
        let endpoint = host.and_then(|host| internal_endpoint(host.trim_end_matches('/')));
        let Some(path) = path else { return false };
        let Some(endpoint) = endpoint else { return false };
        if path != ROOT {
            agent.note(format!("{name}: {WHOLE_SEGMENTS}"));
        }
        config.ignore(&["binding"]);
        self.forwards.push((name.to_owned(), paths::route(&path, "endpoint", endpoint.into())));
        true
    }

    /// Adds the rules to the service of the endpoint `name`.
    pub(crate) fn apply(mut self, name: &str, mut service: Service, agent: &mut Agent) -> Service {
        if self.basic_auth.is_some() && service.has("basic_auth") {
            agent.protection(name, "has two basic-auth checks, and a listener has one");
        }
        service = std::mem::take(&mut self.headers)
            .apply(service, agent)
            .with("basic_auth", self.basic_auth.take());
        let mut routes = Vec::new();
        for (action, route) in std::mem::take(&mut self.forwards) {
            if service.has("basic_auth") || service.has("protocol") {
                agent.protection(
                    action,
                    "needs a route at the nodes, which would bypass the listener's checks",
                );
            } else {
                agent.node_protection(&action, "forwards to an internal endpoint");
                routes.push(route);
            }
        }
        let mut access = mapping([("deny_ips", list(&self.deny_ips))]);
        // A rerouted request never reaches this listener, so the nodes repeat its checks.
        if !routes.is_empty() {
            let claims =
                list(&self.allow_emails).map(|emails| Value::from(mapping([("email", Some(emails))])));
            let any_of = self.login.as_deref().map(|login| {
                let login = mapping([("name", Some(login.into())), ("claims", claims)]);
                Value::from(vec![mapping([("login", Some(login.into()))])])
            });
            access.extend(mapping([("allow_ips", list(&self.allow_ips)), ("any_of", any_of)]));
        }
        let logins = self.login.as_deref().map(|login| {
            vec![mapping([("name", Some(login.into())), ("allow_emails", list(&self.allow_emails))])]
        });
        service
            .with("allow_ips", list(&self.allow_ips))
            .with("logins", logins)
            .with_node_key("access", (!access.is_empty()).then_some(access))
            .with_node_key("routes", (!routes.is_empty()).then_some(routes))
    }
}

/// The endpoint for a host that ends in `.internal`. It keeps the suffix, since a public host often has the same first
/// label.
pub(crate) fn internal_endpoint(host: &str) -> Option<String> {
    let host = host.trim_end_matches('.').to_ascii_lowercase();
    let is_name = host.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    (is_name && host.ends_with(".internal")).then(|| host.replace('.', "-"))
}

/// The value of a listener's `basic_auth`: one login, or a list of several.
pub(crate) fn basic_auth(logins: Vec<String>) -> Option<Value> {
    if logins.len() > 1 { Some(logins.into()) } else { logins.into_iter().next().map(Value::from) }
}

/// The patterns for `allow_emails` and `allow_domains`, either of which admits a user.
fn emails(module: &Section) -> Vec<String> {
    let literals = |key: &'static str| {
        let read = |value: &Value| {
            section::texts(value).filter(|all| all.iter().all(|one| expression::is_literal(one)))
        };
        module.take(key, read).unwrap_or_default()
    };
    let domains = literals("allow_domains").into_iter().map(|domain| format!("*@{domain}"));
    literals("allow_emails").into_iter().chain(domains).collect()
}

/// Lines of the form `NAME: VALUE`, each with another name.
fn fields(lines: &Value) -> Option<Mapping> {
    let lines = section::texts(lines)?;
    let field = |line: &String| line.split_once(':').map(|(name, value)| (name.trim().into(), value.into()));
    lines.iter().map(field).collect::<Option<Mapping>>().filter(|fields| fields.len() == lines.len())
}

fn list(items: &[String]) -> Option<Value> {
    (!items.is_empty()).then(|| items.iter().map(String::as_str).collect())
}

/// A mapping of the fields that have a value.
fn mapping<const N: usize>(fields: [(&str, Option<Value>); N]) -> Mapping {
    fields.into_iter().filter_map(|(key, value)| Some((Value::from(key), value?))).collect()
}

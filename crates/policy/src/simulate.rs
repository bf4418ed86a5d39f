//! Dry runs of policies, for `piko explain` and `piko config test`.

use std::collections::BTreeMap;
use std::net::IpAddr;

use futures_util::FutureExt as _;
use piko_auth::Denied;
use piko_units::Invalid;
use piko_wire::{EndpointKey, Protocol};
use pingora_http::RequestHeader;
use serde::Serialize;
use serde_json::{Map, Value};

use super::evaluate::{Evaluation, Origin};
use super::request::{Assumed, PolicyRequest, Stop, Token};
use super::set::{PolicyLoader, PolicySet};
use super::state::{PolicyState, Step};
use crate::config::ProxyConfig;
use crate::downstream::head::host::{self, Domains};
use crate::error::Failure;
use crate::replicated::reservations::ReservationTable;
use crate::route::{Destination, RequestedName, Router};

/// The methods that [`SimulatedRequest::via`] can name.
const METHODS: [&str; 5] = ["login", "token", "basic_auth", "client_cert", "forward_auth"];

/// A request to evaluate. Credentials are assumed to be valid, and rate limits are not consumed.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct SimulatedRequest {
    /// The `Host` header.
    pub host: Option<String>,
    /// The method. Default: GET.
    pub method: Option<String>,
    /// Path and query. Default: `/`.
    pub path: Option<String>,
    /// A TCP connection rather than an HTTP request.
    pub tcp: bool,
    /// The client's address. Without it, IP lists are skipped.
    pub client_ip: Option<IpAddr>,
    /// Request headers.
    pub headers: Vec<(String, String)>,
    /// The method that the client authenticates with. Default: `login` if there are claims, otherwise none.
    pub via: Option<String>,
    /// The client's claims. `sub` is its user name.
    pub claims: Map<String, Value>,
}

impl SimulatedRequest {
    /// The value of `x-piko-endpoint`, which overrides the host.
    pub(crate) fn named_endpoint(&self) -> Option<&str> {
        let is_endpoint = |name: &str| name.eq_ignore_ascii_case(piko_wire::headers::ENDPOINT.as_str());
        let (_, value) = self.headers.iter().find(|(name, _)| is_endpoint(name))?;
        Some(value.trim()).filter(|value| !value.is_empty())
    }
}

/// The decision of the policies.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct Verdict {
    /// The request would be forwarded.
    pub allowed: bool,
    /// The rule that decides, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rule: Option<String>,
    /// The status of the node's own response.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub status: Option<u16>,
    /// The error code of that response.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub code: Option<&'static str>,
    /// The headers of a redirect, preflight or fixed response.
    #[serde(skip)]
    pub headers: BTreeMap<String, String>,
    /// The endpoint that the request is forwarded to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,
    /// The path and query that it is forwarded with.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// The rules that were evaluated, in order.
    pub steps: Vec<Step>,
}

/// The policies of a configuration, without a node.
pub struct Simulator {
    set: PolicySet,
    config: ProxyConfig,
}

impl Simulator {
    /// Compiles a validated configuration. Opens no files, so secrets need not be present.
    pub fn new(config: &ProxyConfig) -> Result<Simulator, Invalid> {
        Ok(Simulator { set: PolicyLoader::detached().compile(config, None)?, config: config.clone() })
    }

    /// Evaluates a request for `endpoint`, or else for the one that its host names. The error describes invalid input.
    pub fn check(&self, endpoint: Option<&str>, request: &SimulatedRequest) -> Result<Verdict, String> {
        let endpoint = self.endpoint(endpoint.or(request.named_endpoint()), request.host.as_deref())?;
        let own_keys = endpoint.tenant.as_ref().and_then(|tenant| self.config.tenants.get(tenant.as_str()));
        let needs_token =
            self.config.auth.is_enabled() || own_keys.is_some_and(|tenant| tenant.auth.is_enabled());
        Ok(run(&self.set, None, Destination::exact(endpoint), request, needs_token)?.0)
    }

    fn endpoint(&self, named: Option<&str>, host: Option<&str>) -> Result<EndpointKey, String> {
        let (domains, claims) = (Domains::of(&self.config), ReservationTable::configured(&self.config));
        let claimed = host.and_then(|host| claims.host(host)).map(|claim| &claim.endpoint);
        let tenant = claimed.map_or_else(|| domains.tenant(host?), |endpoint| endpoint.tenant.as_ref());
        let name = match (named, claimed, host::find(&http::HeaderMap::new(), host, &domains)) {
            (Some(name), ..) => name.to_owned(),
            (_, Some(endpoint), _) => return Ok(endpoint.clone()),
            (.., Ok(RequestedName::Subdomain(name))) => name.to_ascii_lowercase(),
            (.., Ok(RequestedName::Host(host))) => {
                host.split('.').next().unwrap_or_default().to_ascii_lowercase()
            }
            _ => return Err("the host names no endpoint; check proxy.domains, or set endpoint".into()),
        };
        EndpointKey::within(tenant, &name).map_err(|e| e.to_string())
    }
}

/// Reads the files that the policies of a validated configuration name, as a node does when it starts.
pub fn check_policy_files(config: &ProxyConfig) -> Result<(), Invalid> {
    PolicyLoader::detached().load(config, None).map(drop)
}

/// Also returns the destination of an allowed request. The error describes invalid input.
pub(crate) fn run(
    set: &PolicySet,
    router: Option<&Router>,
    destination: Destination,
    simulated: &SimulatedRequest,
    needs_token: bool,
) -> Result<(Verdict, Option<Destination>), String> {
    let SimulatedRequest { host, tcp, client_ip, claims, .. } = simulated;
    let via = simulated.via.as_deref().or((!claims.is_empty()).then_some("login"));
    if let Some(via) = via.filter(|via| !METHODS.contains(via)) {
        return Err(format!("via: {via:?} is not one of {}", METHODS.join(", ")));
    }
    let (has_token, tenant) = (via == Some("token"), destination.endpoint.tenant.clone());
    // A token without a list of endpoints is assumed to permit them all.
    let listed = claims.get("piko").and_then(|piko| piko["endpoints"].as_array()).filter(|_| has_token);
    let permits = |key: &EndpointKey| {
        let lists = |name: &Value| {
            *name == key.endpoint.as_str() || key.endpoint.wildcards().any(|other| *name == other)
        };
        key.tenant == tenant && listed.is_none_or(|names| names.iter().any(lists))
    };
    let mut request = PolicyRequest {
        head: &mut head(simulated)?,
        host: host.as_deref().unwrap_or_default(),
        stripped: String::new(),
        is_secure: true,
        client: *client_ip,
        protocol: if *tcp { Protocol::Tcp } else { Protocol::Http },
        tls: None,
        token: Token {
            status: if needs_token && !has_token { Err(Denied::Missing) } else { Ok(()) },
            claims: has_token.then_some(claims),
            tenant: tenant.as_ref(),
            permits: &permits,
        },
        router,
        assumed: Some(Assumed { via, claims }),
    };
    let mut state = PolicyState { steps: Some(Vec::new()), ..PolicyState::default() };
    let mut evaluation = Evaluation { set, request: &mut request, state: &mut state };
    let result =
        evaluation.run(destination, Origin::Client).now_or_never().unwrap_or(Err(Failure::Internal.into()));
    let result = result
        .and_then(|found| if state.is_permitted { Ok(found) } else { Err(Failure::NotPermitted.into()) });
    let mut verdict = Verdict {
        allowed: result.is_ok(),
        rule: state.rule.map(|(rule, _)| rule.to_string()),
        status: None,
        code: None,
        headers: BTreeMap::new(),
        endpoint: None,
        path: None,
        steps: state.steps.unwrap_or_default(),
    };
    match &result {
        Ok(destination) => {
            verdict.endpoint = Some(destination.endpoint.to_string());
            verdict.path = Some(request.head.uri.to_string());
        }
        Err(Stop::Fail(failure)) => {
            (verdict.status, verdict.code) =
                (Some(failure.reply().status.as_u16()), Some(failure.reply().code));
            if matches!(failure, Failure::Denied(_) | Failure::NotPermitted) {
                verdict.rule = Some("proxy.auth".into());
            }
        }
        Err(Stop::Respond(response)) => {
            verdict.status = Some(response.status().as_u16());
            let text = |value: &http::HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
            verdict.headers =
                response.headers().iter().map(|(name, value)| (name.to_string(), text(value))).collect();
        }
    }
    Ok((verdict, result.ok()))
}

fn head(request: &SimulatedRequest) -> Result<RequestHeader, String> {
    let (method, path) = (request.method.as_deref().unwrap_or("GET"), request.path.as_deref().unwrap_or("/"));
    let head =
        RequestHeader::build_no_case(method, path.as_bytes(), None).ok().filter(|_| path.starts_with('/'));
    let mut head = head.ok_or_else(|| format!("{method:?} {path:?} is not a valid method and path"))?;
    for (name, value) in &request.headers {
        head.append_header(name.clone(), value).map_err(|_| format!("header {name:?} is not valid"))?;
    }
    Ok(head)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn wildcard_host_does_not_reach_into_proxy_domains() {
        let config = "{domains: [tunnel.example.com], endpoints: {shop: {hosts: ['*.example.com']}}}";
        let simulator = Simulator::new(&serde_yaml::from_str(config).unwrap()).unwrap();
        let endpoint = |host| simulator.endpoint(None, Some(host)).unwrap().to_string();
        assert_eq!(endpoint("www.example.com"), "shop");
        assert_eq!(endpoint("blog.tunnel.example.com"), "blog");
    }
}

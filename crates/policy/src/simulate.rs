//! Dry runs of admission, for `piko explain` and `piko config test`.

use std::collections::BTreeMap;
use std::net::IpAddr;

use futures_util::FutureExt as _;
use piko_tunnel::handshake::TCP_PATH;
use piko_wire::header_log::HeaderLog;
use piko_wire::{DestinationAddr, EndpointKey, Protocol, TenantId, framing, headers};
use pingora_http::RequestHeader;
use serde::Serialize;
use serde_json::{Map, Value};
use smol_str::SmolStr;

use crate::admission::authorize::authorize;
use crate::admission::evaluate::Evaluation;
use crate::admission::foreign_page::Sites;
use crate::admission::state::PolicyState;
use crate::effects::Step;
use crate::failure::Failure;
use crate::head::edit_headers;
use crate::request::client_address::ClientAddress;
use crate::request::{Assumed, PolicyRequest, Stop};
use crate::resolve::destination::{Endpoints, ResolvedEndpoint};
use crate::resolve::domains::{parse_name, parse_tcp_target};
use crate::resolve::{CustomDomains, RequestHead, Selector, Token, resolve};
use crate::set::PolicySet;

/// The methods that [`SimulatedRequest::via`] can name.
const METHODS: [&str; 6] = ["login", "token", "basic_auth", "client_cert", "forward_auth", "plugin"];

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
    /// The `HOST:PORT` that the client names behind the endpoint. Implies `tcp`.
    pub destination: Option<String>,
    /// The client's address. Without it, IP lists are skipped.
    pub client_ip: Option<IpAddr>,
    /// Request headers.
    pub headers: Vec<(String, String)>,
    /// The method that the client authenticates with. Default: `login` if there are claims, otherwise none.
    pub via: Option<String>,
    /// The client's claims. `sub` is its user name.
    pub claims: Map<String, Value>,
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

/// What a simulation runs against: a node, or only its configuration.
pub struct Simulation<'a> {
    /// The policies.
    pub set: &'a PolicySet,
    /// The custom domains.
    pub hosts: &'a dyn CustomDomains,
    /// The listeners.
    pub endpoints: &'a dyn Endpoints,
}

/// The result of a simulation.
pub struct Simulated {
    /// A description of how the endpoint is selected.
    pub selection: String,
    /// The tenant that the name is looked up in.
    pub tenant: Option<TenantId>,
    /// HTTP, or a TCP connection.
    pub protocol: Protocol,
    /// The client could send a token.
    pub takes_token: bool,
    /// The endpoint that the client asks for.
    pub requested: Option<ResolvedEndpoint>,
    /// Where an allowed request goes.
    pub destination: Option<ResolvedEndpoint>,
    /// The endpoints that routes led away from.
    pub via: Vec<SmolStr>,
    /// The plugins that `any_of` offers as one of its methods, each with an endpoint on the way.
    pub plugin_methods: Vec<(SmolStr, SmolStr)>,
    /// The address that the client names behind the endpoint.
    pub addr: Option<DestinationAddr>,
    /// The node's error, unless the request is allowed or a policy responds to it.
    pub failure: Option<Failure>,
    /// The decision, for display.
    pub verdict: Verdict,
}

impl Simulation<'_> {
    /// Admits a request as the node would, up to the plugins. `endpoint` stands for `x-piko-endpoint` or the name in a TCP
    /// handshake. As `TENANT/NAME`, it also stands for that tenant's domain or token.
    ///
    /// # Errors
    /// Describes invalid input.
    pub fn run(&self, endpoint: Option<&str>, request: &SimulatedRequest) -> Result<Simulated, String> {
        self.simulate(None, endpoint, request)
    }

    /// Whether a client would be admitted at the public port of an endpoint. An auth service or a plugin is assumed to allow
    /// it.
    pub fn allows_public(&self, endpoint: &EndpointKey, client: IpAddr) -> bool {
        let client_ip = Some(client.to_canonical());
        let request =
            SimulatedRequest { client_ip, via: Some("forward_auth".into()), ..SimulatedRequest::default() };
        self.simulate(Some(endpoint), None, &request).is_ok_and(|simulated| simulated.verdict.allowed)
    }

    fn simulate(
        &self,
        port: Option<&EndpointKey>,
        endpoint: Option<&str>,
        request: &SimulatedRequest,
    ) -> Result<Simulated, String> {
        let via = request.via.as_deref().or((!request.claims.is_empty()).then_some("login"));
        if let Some(via) = via.filter(|via| !METHODS.contains(via)) {
            return Err(format!("via: {via:?} is not one of {}", METHODS.join(", ")));
        }
        let mut head = head(request)?;
        let in_path = match &request.path {
            Some(path) if head.method == http::Method::GET => tcp_endpoint(path),
            _ => None,
        };
        let mut addr = None;
        let in_path = in_path.map(|target| match parse_tcp_target(target) {
            Ok((name, named @ Some(_))) => {
                addr = named;
                &target[..name.as_str().len()]
            }
            _ => target,
        });
        if let Some(text) = &request.destination {
            addr = Some(text.parse().map_err(|e| format!("the destination {text:?} {e}"))?);
        }
        let is_tcp = request.tcp || in_path.is_some() || addr.is_some();
        let endpoint = in_path.or(endpoint);
        // TLS for such a name never reaches HTTP.
        let server_name = if is_tcp && endpoint.is_some() { endpoint } else { request.host.as_deref() };
        let public = port.or_else(|| self.hosts.tls_endpoint(server_name?));
        let host = if public.is_some() { server_name } else { request.host.as_deref() };
        let (tenant, name) = if public.is_some() { (None, None) } else { split_tenant(endpoint)? };
        let id = name.and_then(|name| parse_name(name).ok());
        let selector = match (public, &id) {
            (Some(key), _) => Selector::Public(key),
            (None, Some(id)) if is_tcp => Selector::Tcp(id),
            _ => Selector::Http,
        };
        if let Some(name) = name {
            head.insert_header(headers::ENDPOINT, name)
                .map_err(|_| format!("{name:?} is not a valid endpoint"))?;
        }
        let mut resolution =
            resolve(&self.set.domains, self.hosts, RequestHead { host, headers: &head.headers, selector });
        resolution.tenant = tenant.clone().or(resolution.tenant);
        let token = (via == Some("token")).then(|| with_tenant(&request.claims, tenant.as_ref()));
        let assume = || self.set.keys.assume(&head.headers, resolution.tenant.as_ref(), token.as_ref());
        let bound = resolution.bind(
            self.set.restrict(selector, resolution.exempt().map_or_else(assume, Ok)),
            self.set.has_policies(),
            self.endpoints,
        );
        let anonymous = piko_auth::AdmittedRequest::anonymous(resolution.tenant.clone());
        // What a denied client has asked for.
        let unbound = resolution.bind(Ok(anonymous), true, self.endpoints);
        let (asked, requested) = bound
            .as_ref()
            .or(unbound.as_ref())
            .map_or((&resolution.tenant, None), |(token, found)| (&token.admitted.tenant, found.clone()));
        let selection = resolution.describe(&self.set.domains);
        let tenant = asked.clone();
        let protocol = if is_tcp || public.is_some() { Protocol::Tcp } else { Protocol::Http };
        // A simulation stops before the plugins.
        let sites =
            Sites { set: self.set, hosts: self.hosts, endpoints: self.endpoints, is_routed: &|_| false };
        let foreign_page = requested.as_ref().and_then(|to| resolution.foreign_page(&sites, to, true));
        let mut state = PolicyState::default();
        state.effects.trace = Some(Vec::new());
        let addr = addr.or(resolution.port);
        edit_headers(&mut head, |map| {
            map.remove(headers::DESTINATION);
            if let Some(addr) = &addr {
                addr.write(map);
            }
        });
        let mut client = ClientAddress::new(request.client_ip);
        if let Some(page) = foreign_page {
            page.withhold(&mut head, &mut client);
        }
        let result = bound.map_err(Stop::Fail).and_then(|(token, mut destination)| {
            if self.set.has_policies() {
                let mut policy_request = self.request(&mut head, host, protocol, &token, &client);
                let mut edits = HeaderLog::default();
                let mut evaluation = Evaluation::new(self.set, &mut policy_request, &mut state, &mut edits);
                evaluation.assumed =
                    Some(Assumed { via, claims: &request.claims, passes_plugins: port.is_some() });
                destination = evaluation.start(destination).now_or_never().ok_or(Failure::Internal)??;
            }
            let found = destination.ok_or(Failure::MissingEndpoint)?;
            let state = self.set.has_policies().then_some(&state);
            authorize(&token, state, &found, &head)?;
            Ok(found)
        });
        let failure = if let Err(Stop::Fail(failure)) = result { Some(failure) } else { None };
        let via = state.via().to_vec();
        let plugin_methods = std::mem::take(&mut state.effects.alternatives);
        let verdict = verdict(&result, &head, state);
        let takes_token = public.is_none();
        let destination = result.ok();
        Ok(Simulated {
            selection,
            tenant,
            protocol,
            takes_token,
            requested,
            destination,
            via,
            plugin_methods,
            addr,
            failure,
            verdict,
        })
    }

    fn request<'r>(
        &'r self,
        head: &'r mut RequestHeader,
        host: Option<&'r str>,
        protocol: Protocol,
        token: &'r Token,
        client: &'r ClientAddress,
    ) -> PolicyRequest<'r> {
        PolicyRequest {
            body_length: framing::content_length(&head.headers).ok().flatten(),
            head,
            host: host.unwrap_or_default(),
            is_secure: true,
            client,
            protocol,
            certificates: &[],
            token,
            endpoints: self.endpoints,
        }
    }
}

/// The endpoint in the target of a TCP handshake.
fn tcp_endpoint(target: &str) -> Option<&str> {
    Some(target.split('?').next()?.strip_prefix(TCP_PATH)?.trim_end_matches('/'))
}

fn split_tenant(endpoint: Option<&str>) -> Result<(Option<TenantId>, Option<&str>), String> {
    let Some((tenant, name)) = endpoint.and_then(|endpoint| endpoint.split_once('/')) else {
        return Ok((None, endpoint));
    };
    Ok((Some(tenant.parse().map_err(|_| format!("{tenant:?} is not a valid tenant ID"))?), Some(name)))
}

/// Completes a token's `piko` claim with the tenant that the endpoint names.
fn with_tenant(claims: &Map<String, Value>, tenant: Option<&TenantId>) -> Map<String, Value> {
    let mut claims = claims.clone();
    if let (Some(Value::Object(piko)), Some(tenant)) = (claims.get_mut("piko"), tenant) {
        piko.entry("tenant").or_insert_with(|| tenant.as_str().into());
    }
    claims
}

fn verdict(result: &Result<ResolvedEndpoint, Stop>, head: &RequestHeader, mut state: PolicyState) -> Verdict {
    if let Some(distrust) = state.distrust()
        && let Some(step) = state.effects.trace.iter_mut().flatten().rfind(|step| step.result != "allowed")
    {
        step.detail = format!("{}; {distrust}", step.detail);
    }
    let mut verdict = Verdict {
        allowed: result.is_ok(),
        rule: state.effects.rule.map(|(rule, _)| rule.to_string()),
        status: None,
        code: None,
        headers: BTreeMap::new(),
        endpoint: None,
        path: None,
        steps: state.effects.trace.unwrap_or_default(),
    };
    match result {
        Ok(destination) => {
            verdict.endpoint = Some(destination.endpoint.to_string());
            verdict.path = Some(head.uri.to_string());
        }
        Err(Stop::Fail(failure)) => {
            verdict.status = Some(failure.reply().status.as_u16());
            verdict.code = Some(failure.reply().code);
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
    verdict
}

fn head(request: &SimulatedRequest) -> Result<RequestHeader, String> {
    let method = request.method.as_deref().unwrap_or("GET");
    let path = request.path.as_deref().unwrap_or("/");
    let mut head = match RequestHeader::build_no_case(method, path.as_bytes(), None) {
        Ok(head) if path.starts_with('/') => head,
        _ => return Err(format!("{method:?} {path:?} is not a valid method and path")),
    };
    for (name, value) in &request.headers {
        head.append_header(name.clone(), value.as_bytes())
            .map_err(|_| format!("header {name:?} is not valid"))?;
    }
    Ok(head)
}

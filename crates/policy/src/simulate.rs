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
use crate::resolve::{CustomDomains, RequestHead, Resolution, Selector, Token, resolve};
use crate::set::PolicySet;

/// The methods that [`SimulatedRequest::via`] can name.
const METHODS: [&str; 6] = ["login", "token", "basic_auth", "client_cert", "forward_auth", "plugin"];
/// A simulated client always uses TLS.
const IS_SECURE: bool = true;

/// The result of [`Resolution::bind`]: the client's token, and the endpoint if the request names one.
type Bound = Result<(Token, Option<ResolvedEndpoint>), Failure>;

/// A request to evaluate. Credentials are assumed to be valid, and rate limits are not consumed.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct SimulatedRequest {
    /// The `Host` header.
    pub host: Option<String>,
    /// The request method. Default: GET.
    pub method: Option<String>,
    /// The path and query. Default: `/`.
    pub path: Option<String>,
    /// Whether to simulate a TCP connection rather than an HTTP request.
    pub tcp: bool,
    /// The `HOST:PORT` that the client names behind the endpoint. It implies `tcp`.
    pub destination: Option<String>,
    /// The client's address. Without it, IP lists are skipped.
    pub client_ip: Option<IpAddr>,
    /// The request headers, as names and values.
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
    /// Whether the request would be forwarded.
    pub allowed: bool,
    /// The rule that decides, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rule: Option<String>,
    /// The status of the node's own response.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub status: Option<u16>,
    /// The error code of the node's own response.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub code: Option<&'static str>,
    /// The headers of a redirect, preflight or fixed response.
    #[serde(skip)]
    pub headers: BTreeMap<String, String>,
    /// The endpoint that the request is forwarded to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,
    /// The path and query that the request is forwarded with.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// The rules that were evaluated, in order.
    pub steps: Vec<Step>,
}

/// What a simulation runs against: a node, or only its configuration.
pub struct Simulation<'a> {
    /// The compiled policies.
    pub set: &'a PolicySet,
    /// The hosts that are assigned to endpoints.
    pub hosts: &'a dyn CustomDomains,
    /// The cluster's endpoints and their listeners.
    pub endpoints: &'a dyn Endpoints,
}

/// The result of a simulation.
pub struct Simulated {
    /// A description of how the endpoint is selected.
    pub selection: String,
    /// The tenant that the name is looked up in.
    pub tenant: Option<TenantId>,
    /// Whether the request was taken as HTTP or as a TCP connection.
    pub protocol: Protocol,
    /// Whether the client could send a token, which it cannot at a public port or by TLS server name.
    pub takes_token: bool,
    /// The endpoint that the client requests.
    pub requested: Option<ResolvedEndpoint>,
    /// The endpoint that would serve the request, if it is allowed.
    pub destination: Option<ResolvedEndpoint>,
    /// The endpoints that routes led away from.
    pub via: Vec<SmolStr>,
    /// The plugins that `any_of` offers as one of its methods, as pairs of a plugin and an endpoint.
    pub plugin_methods: Vec<(SmolStr, SmolStr)>,
    /// The address that the client names behind the endpoint.
    pub addr: Option<DestinationAddr>,
    /// The node's error, unless the request is allowed or a policy responds to it.
    pub failure: Option<Failure>,
    /// The decision, for display.
    pub verdict: Verdict,
}

/// The way in which a simulated client names its endpoint.
struct Target<'t> {
    /// The endpoint of a public port or a TLS server name, which leaves the client no choice.
    public: Option<&'t EndpointKey>,
    host: Option<&'t str>,
    /// The tenant in a name of the form `TENANT/NAME`.
    tenant: Option<TenantId>,
    /// The name in `x-piko-endpoint` or in a TCP handshake.
    name: Option<&'t str>,
    /// The address that the client names behind the endpoint.
    addr: Option<DestinationAddr>,
    protocol: Protocol,
}

impl Simulation<'_> {
    /// Admits a request as the node would, up to the plugins. `endpoint` stands for `x-piko-endpoint` or the name in a
    /// TCP handshake. As `TENANT/NAME`, it also stands for that tenant's domain or token.
    ///
    /// # Errors
    /// Fails with a description if the input is invalid.
    pub fn run(&self, endpoint: Option<&str>, request: &SimulatedRequest) -> Result<Simulated, String> {
        self.simulate(None, endpoint, request)
    }

    /// Whether a client would be admitted at the public port of an endpoint. An auth service or a plugin is assumed to
    /// allow it.
    pub fn allows_public(&self, endpoint: &EndpointKey, client: IpAddr) -> bool {
        let client_ip = Some(client.to_canonical());
        let request =
            SimulatedRequest { client_ip, via: Some("forward_auth".into()), ..SimulatedRequest::default() };
        self.simulate(Some(endpoint), None, &request).is_ok_and(|simulated| simulated.verdict.allowed)
    }

    /// Runs the node's phases up to the plugins. `port` is the endpoint whose public port the client has reached, if
    /// any.
    fn simulate(
        &self,
        port: Option<&EndpointKey>,
        endpoint: Option<&str>,
        request: &SimulatedRequest,
    ) -> Result<Simulated, String> {
        let assumed = Assumed {
            via: assumed_method(request)?,
            claims: &request.claims,
            passes_plugins: port.is_some(),
        };
        let mut head = head(request)?;
        let Target { public, host, tenant, name, addr, protocol } =
            self.target(port, endpoint, request, &head.method)?;

        // Find the tenant and the endpoint.
        let id = name.and_then(|name| parse_name(name).ok());
        let selector = match (public, &id) {
            (Some(key), _) => Selector::Public(key),
            (None, Some(id)) if protocol == Protocol::Tcp => Selector::Tcp(id),
            _ => Selector::Http,
        };
        if let Some(name) = name {
            head.insert_header(headers::ENDPOINT, name)
                .map_err(|_| format!("{name:?} is not a valid endpoint"))?;
        }
        let mut resolution =
            resolve(&self.set.domains, self.hosts, RequestHead { host, headers: &head.headers, selector });
        resolution.tenant = tenant.clone().or(resolution.tenant);
        let token = (assumed.via == Some("token")).then(|| with_tenant(&request.claims, tenant.as_ref()));
        let bound = self.bind(&resolution, token.as_ref());
        let (tenant, requested) = self.requested(&resolution, &bound);
        let selection = resolution.describe(&self.set.domains);

        // Prepare the head and the client's address for the policies. A simulation has no plugin that could route a
        // page.
        let sites =
            Sites { set: self.set, hosts: self.hosts, endpoints: self.endpoints, is_routed: &|_| false };
        let foreign_page = requested.as_ref().and_then(|to| resolution.foreign_page(&sites, to, IS_SECURE));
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

        let mut state = PolicyState::default();
        state.effects.trace = Some(Vec::new());
        let result = match bound {
            Ok((token, destination)) => {
                let mut request = self.request(&mut head, host, protocol, &token, &client);
                self.admit(&mut request, destination, assumed, &mut state)
            }
            Err(failure) => Err(Stop::Fail(failure)),
        };

        let failure = if let Err(Stop::Fail(failure)) = result { Some(failure) } else { None };
        let via = state.via().to_vec();
        let plugin_methods = std::mem::take(&mut state.effects.alternatives);
        let verdict = verdict(&result, &head, state);
        Ok(Simulated {
            selection,
            tenant,
            protocol,
            takes_token: public.is_none(),
            requested,
            destination: result.ok(),
            via,
            plugin_methods,
            addr,
            failure,
            verdict,
        })
    }

    /// Reads from the input how the client names its endpoint.
    fn target<'t>(
        &'t self,
        port: Option<&'t EndpointKey>,
        mut endpoint: Option<&'t str>,
        request: &'t SimulatedRequest,
        method: &http::Method,
    ) -> Result<Target<'t>, String> {
        let mut is_tcp = request.tcp;
        let mut addr = None;
        if *method == http::Method::GET
            && let Some(in_path) = request.path.as_deref().and_then(tcp_endpoint)
        {
            is_tcp = true;
            endpoint = Some(in_path);
            if let Ok((name, Some(named))) = parse_tcp_target(in_path) {
                endpoint = Some(&in_path[..name.as_str().len()]);
                addr = Some(named);
            }
        }
        if let Some(text) = &request.destination {
            is_tcp = true;
            addr = Some(text.parse().map_err(|e| format!("the destination {text:?} {e}"))?);
        }

        // A TLS connection for the server name of a TCP endpoint never reaches HTTP.
        let host = request.host.as_deref();
        let server_name = if is_tcp { endpoint.or(host) } else { host };
        let public = port.or_else(|| self.hosts.tls_endpoint(server_name?));
        if public.is_some() {
            return Ok(Target {
                public,
                host: server_name,
                tenant: None,
                name: None,
                addr,
                protocol: Protocol::Tcp,
            });
        }

        let (tenant, name) = split_tenant(endpoint)?;
        let protocol = if is_tcp { Protocol::Tcp } else { Protocol::Http };
        Ok(Target { public: None, host, tenant, name, addr, protocol })
    }

    /// Applies `proxy.auth` to a token with these claims, which is assumed to be valid, and finds the listener.
    fn bind(&self, resolution: &Resolution<'_>, claims: Option<&Map<String, Value>>) -> Bound {
        let head = resolution.head;
        let admitted = match resolution.exempt() {
            Some(anonymous) => Ok(anonymous),
            None => self.set.keys.assume(head.headers, resolution.tenant.as_ref(), claims),
        };
        resolution.bind(self.set.restrict(head.selector, admitted), self.set.has_policies(), self.endpoints)
    }

    /// Returns the tenant and the endpoint that the client has requested, even if it was denied.
    fn requested(
        &self,
        resolution: &Resolution<'_>,
        bound: &Bound,
    ) -> (Option<TenantId>, Option<ResolvedEndpoint>) {
        let anonymous = piko_auth::AdmittedRequest::anonymous(resolution.tenant.clone());
        let as_anonymous = resolution.bind(Ok(anonymous), self.set.has_policies(), self.endpoints);
        match bound.as_ref().or(as_anonymous.as_ref()) {
            Ok((token, found)) => (token.admitted.tenant.clone(), found.clone()),
            Err(_) => (resolution.tenant.clone(), None),
        }
    }

    /// Takes the request through the policies and the last check. Returns the endpoint that would serve it.
    fn admit(
        &self,
        request: &mut PolicyRequest<'_>,
        mut destination: Option<ResolvedEndpoint>,
        assumed: Assumed<'_>,
        state: &mut PolicyState,
    ) -> Result<ResolvedEndpoint, Stop> {
        let has_policies = self.set.has_policies();
        if has_policies {
            let mut edits = HeaderLog::default();
            let mut evaluation = Evaluation::new(self.set, request, state, &mut edits);
            evaluation.assumed = Some(assumed);
            // A simulated step does no I/O, so the evaluation never waits.
            destination = evaluation.start(destination).now_or_never().ok_or(Failure::Internal)??;
        }
        let found = destination.ok_or(Failure::MissingEndpoint)?;
        let state = if has_policies { Some(&*state) } else { None };
        authorize(request.token, state, &found, request.head)?;
        Ok(found)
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
            is_secure: IS_SECURE,
            client,
            protocol,
            certificates: &[],
            token,
            endpoints: self.endpoints,
        }
    }
}

/// Returns the method that the client is assumed to authenticate with, or `None` for an anonymous client.
fn assumed_method(request: &SimulatedRequest) -> Result<Option<&str>, String> {
    match request.via.as_deref() {
        Some(via) if METHODS.contains(&via) => Ok(Some(via)),
        Some(via) => Err(format!("via: {via:?} is not one of {}", METHODS.join(", "))),
        None if request.claims.is_empty() => Ok(None),
        None => Ok(Some("login")),
    }
}

/// Returns what follows [`TCP_PATH`] if the request target is that of a TCP handshake.
fn tcp_endpoint(target: &str) -> Option<&str> {
    Some(target.split('?').next()?.strip_prefix(TCP_PATH)?.trim_end_matches('/'))
}

/// Splits the tenant off a name of the form `TENANT/NAME`.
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
    // The last step that did not allow the request explains why the node distrusted the client.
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

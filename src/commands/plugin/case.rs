//! One case of `piko plugin test`, and the scenario that it describes.

mod expect;

use std::net::IpAddr;
use std::sync::Arc;

use anyhow::{Context as _, bail, ensure};
use expect::{Expect, ExpectRequest, ExpectResponse};
use piko_plugin_host::{Certificate, Listener, Protocol, TlsInfo};
use serde::Deserialize;

use super::harness::chunks::Chunks;
use super::harness::headers::Headers;
use super::harness::input::{self, Body, Claims, Time};
use super::harness::mocks::Backends;
use super::harness::scenario::{Report, Request, Scenario, ServiceResponse};

/// An event and its expected outcome.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Case {
    name: Option<String>,
    /// Method and target.
    request: Option<String>,
    /// Endpoint of a TCP connection.
    connect: Option<String>,
    listen: Option<Listen>,
    tick: bool,
    unload: bool,
    headers: Headers,
    body: Option<Body>,
    chunks: Vec<Body>,
    /// The node or a policy responds, and no request hook runs.
    rejected: Option<Rejected>,
    endpoint: Option<String>,
    /// Claims of the verified token.
    claims: Option<Claims>,
    /// The text of that token, for `request.token`.
    token: Option<String>,
    /// Whether `any_of` asks the plugin.
    authenticate: Option<bool>,
    tenant: Option<String>,
    sni: Option<String>,
    client_certificate: Option<ClientCertificate>,
    client_ip: Option<IpAddr>,
    /// Stays set for later cases.
    pub(super) now: Option<Time>,
    /// Mocks that take precedence over the file's.
    pub(super) backends: Backends,
    expect: Expect,
    response: Option<Response>,
    /// In place of `response`, one for each attempt.
    responses: Vec<Response>,
}

/// The service's response to a forwarded request, which the response hooks receive.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Response {
    status: Option<u16>,
    headers: Headers,
    body: Option<Body>,
    chunks: Vec<Body>,
    trailers: Headers,
    /// The attempt fails in the node with this code, such as `no_upstream`.
    error: Option<String>,
    /// The ID of the agent that responds.
    upstream: Option<String>,
    /// What the attempt must have sent.
    request: Option<ExpectRequest>,
    expect: Option<ExpectResponse>,
}

/// A response of the node, which `on-local-response` receives.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Rejected {
    status: u16,
    error: String,
    #[serde(default)]
    headers: Headers,
    body: Option<Body>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Listen {
    endpoint: String,
    protocol: Option<ListenProtocol>,
    tenant: Option<String>,
    agent_id: Option<String>,
    agent_ip: Option<IpAddr>,
    claims: Option<Claims>,
    #[serde(default)]
    hosts: Vec<String>,
    port: Option<u16>,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
enum ListenProtocol {
    Http,
    Tcp,
    Udp,
}

#[derive(Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct ClientCertificate {
    subject: String,
    issuer: String,
    dns_names: Vec<String>,
    emails: Vec<String>,
    uris: Vec<String>,
    fingerprint: String,
}

impl Case {
    pub(super) fn name(&self) -> String {
        match (self.name.as_ref().or(self.request.as_ref()), &self.connect, &self.listen) {
            (Some(name), _, _) => name.clone(),
            (_, Some(endpoint), _) => format!("connect {endpoint}"),
            (_, _, Some(listen)) => format!("listen {}", listen.endpoint),
            _ => if self.unload { "unload" } else { "tick" }.to_owned(),
        }
    }

    /// Validates the case and builds its scenario.
    pub(super) fn scenario(&self) -> anyhow::Result<Scenario> {
        ensure!(
            self.response.is_none() || self.responses.is_empty(),
            "the case has both response and responses: keep one"
        );
        ensure!(
            self.responses.iter().rev().skip(1).all(|response| response.expect.is_none()),
            "the client gets only the last of the responses: move expect there, or check an attempt with request"
        );
        ensure!(
            self.request.is_some()
                || self.body.is_none() && self.responses().is_empty() && self.endpoint.is_none(),
            "body, endpoint and response only apply to a case with request"
        );
        ensure!(
            self.request.is_some() || self.chunks.is_empty(),
            "chunks only applies to a case with request"
        );
        ensure!(self.body.is_none() || self.chunks.is_empty(), "the case has both body and chunks: keep one");
        ensure!(
            self.rejected.is_none()
                || self.request.is_some() && self.responses().is_empty() && self.expect.has_status(),
            "rejected needs request and expect.status, and excludes response"
        );
        ensure!(
            self.request.is_some()
                || self.connect.is_some()
                || self.token.is_none() && self.authenticate.is_none(),
            "token and authenticate only apply to a case with request or connect"
        );
        let scenario = match (&self.request, &self.connect, &self.listen, self.tick || self.unload) {
            (Some(line), None, None, false) => self.request(line, self.endpoint.as_deref(), None)?,
            (None, Some(endpoint), None, false) => {
                self.request("GET /", Some(endpoint.as_str()), Some(Protocol::Tcp))?
            }
            (None, None, Some(listen), false) => Scenario::Listen(Box::new(self.listener(listen))),
            (None, None, None, true) if !self.unload => Scenario::Tick,
            (None, None, None, true) if !self.tick => Scenario::Unload,
            _ => bail!("set exactly one of request, connect, listen, tick and unload"),
        };
        self.expect.check(&scenario, self.expected_response())?;
        Ok(scenario)
    }

    /// Returns one line per mismatch.
    pub(super) fn compare(&self, report: &Report) -> Vec<String> {
        let mut mismatches = self.expect.compare(report, self.expected_response());
        let expected = self.responses().len();
        let got = report.attempts.len();
        // The plugin may respond or fail in place of the first attempt.
        if expected > 0 && got > 0 && expected != got {
            let endpoints =
                Vec::from_iter(report.attempts.iter().map(|sent| sent.endpoint.as_deref().unwrap_or("none")));
            mismatches
                .insert(0, format!("attempts: expected {expected}, got {got}, at {}", endpoints.join(", ")));
        }
        for (at, (response, sent)) in self.responses().iter().zip(&report.attempts).enumerate() {
            mismatches.extend(response.request.iter().flat_map(|request| request.compare(at + 1, sent)));
        }
        mismatches
    }

    /// Fails for a key that needs a look inside the plugin, or a client other than one of plain HTTP.
    pub(super) fn check_for_node(&self) -> anyhow::Result<()> {
        ensure!(self.request.is_some(), "with node, every case is a request");
        let keys = [
            ("rejected", self.rejected.is_some()),
            ("sni", self.sni.is_some()),
            ("client_certificate", self.client_certificate.is_some()),
            ("now", self.now.is_some()),
            ("token", self.token.is_some()),
            ("authenticate", self.authenticate.is_some()),
            ("a response's upstream", self.responses().iter().any(Response::names_upstream)),
            ("a response's trailers", self.responses().iter().any(|response| !response.trailers.is_empty())),
            (
                "a response's error (leave the endpoint out of live)",
                self.responses().iter().any(|response| response.error.is_some()),
            ),
        ];
        let key =
            keys.into_iter().find_map(|(key, is_set)| is_set.then_some(key)).or(self.expect.internal_key());
        key.map_or(Ok(()), |key| bail!("{key} does not apply with node"))
    }

    /// The endpoints that it names.
    pub(super) fn endpoints(&self) -> impl Iterator<Item = String> {
        let attempts =
            self.responses().iter().filter_map(|response| response.request.as_ref()?.endpoint.as_ref());
        let names = attempts.chain(&self.endpoint).chain(&self.expect.endpoint);
        names.map(|name| input::qualify(self.tenant.as_deref(), name))
    }

    pub(super) fn expected_fetches(&self) -> usize {
        self.expect.fetch_count()
    }

    fn responses(&self) -> &[Response] {
        if self.response.is_some() { self.response.as_slice() } else { &self.responses }
    }

    fn expected_response(&self) -> Option<&ExpectResponse> {
        self.responses().last()?.expect.as_ref()
    }

    fn request(
        &self,
        line: &str,
        endpoint: Option<&str>,
        connection: Option<Protocol>,
    ) -> anyhow::Result<Scenario> {
        let mut headers = input::header_map(&self.headers)?;
        let body = self.body.clone().unwrap_or_default();
        body.label(&mut headers);
        let endpoint = endpoint.map(|endpoint| input::qualify(self.tenant.as_deref(), endpoint));
        let mut head = input::head(line, headers, endpoint.as_deref())?;
        head.connection = connection;
        if self.claims.is_some() || self.token.is_some() {
            input::set_claims(&mut head, &self.claims.clone().unwrap_or_default());
        }
        if let Some(token) = &self.token {
            head.token = Some(token.clone().into());
        }
        head.tenant = self.tenant.as_deref().map(Into::into);
        head.client = self.client_ip.or(head.client);
        if self.sni.is_some() || self.client_certificate.is_some() {
            let certificate = self.client_certificate.clone().map(ClientCertificate::verified);
            head.tls = Some(Arc::new(TlsInfo { sni: self.sni.clone(), certificate, chain: Vec::new() }));
            head.scheme = "https".into();
        }
        let responses = self.responses().iter().map(Response::parse).collect::<Result<_, _>>()?;
        let rejected = self.rejected.as_ref().map(Rejected::parse).transpose()?;
        let body = Chunks::new([&body].into_iter().chain(&self.chunks).map(Body::bytes), Default::default());
        Ok(Scenario::Request(Box::new(Request {
            head,
            body,
            responses,
            rejected,
            authenticate: self.authenticate,
        })))
    }

    fn listener(&self, listen: &Listen) -> Listener {
        let tenant = listen.tenant.as_ref().or(self.tenant.as_ref()).cloned();
        Listener {
            endpoint: input::qualify(tenant.as_deref(), &listen.endpoint),
            protocol: match listen.protocol {
                None | Some(ListenProtocol::Http) => Protocol::Http,
                Some(ListenProtocol::Tcp) => Protocol::Tcp,
                Some(ListenProtocol::Udp) => Protocol::Udp,
            },
            tenant,
            agent_id: listen.agent_id.as_deref().unwrap_or("agent").to_owned(),
            agent_ip: listen
                .agent_ip
                .or(self.client_ip)
                .map_or_else(|| "127.0.0.1".to_owned(), |ip| ip.to_string()),
            claims: listen.claims.as_ref().or(self.claims.as_ref()).map(input::claims_json),
            hosts: listen.hosts.clone(),
            port: listen.port,
        }
    }
}

impl Response {
    fn names_upstream(&self) -> bool {
        self.upstream.is_some() || self.request.as_ref().is_some_and(|request| request.upstream.is_some())
    }

    fn parse(&self) -> anyhow::Result<ServiceResponse> {
        ensure!(self.body.is_none() || self.chunks.is_empty(), "response has both body and chunks: keep one");
        let mut headers = input::header_map(&self.headers)?;
        if let Some(body) = &self.body {
            body.label(&mut headers);
        }
        let chunks = self.body.iter().chain(&self.chunks).map(Body::bytes);
        let status = match self.error.as_deref() {
            None => None,
            Some("no_upstream" | "endpoint_unknown" | "node_unreachable" | "upstream_unreachable") => {
                Some(502)
            }
            Some("endpoint_overloaded" | "tunnel_overloaded") => Some(503),
            Some("upstream_timeout") => Some(504),
            Some(code) => bail!(
                "response.error {code:?}: expected no_upstream, endpoint_overloaded or upstream_timeout"
            ),
        };
        Ok(ServiceResponse {
            status: input::status(self.status.or(status)).context("response.status")?,
            headers,
            body: Chunks::new(chunks, input::header_map(&self.trailers)?),
            error: self.error.clone(),
            upstream: self.upstream.clone(),
        })
    }
}

impl Rejected {
    fn parse(&self) -> anyhow::Result<ServiceResponse> {
        Ok(ServiceResponse {
            status: input::status(Some(self.status)).context("rejected.status")?,
            headers: input::header_map(&self.headers)?,
            body: Chunks::new(self.body.iter().map(Body::bytes), Default::default()),
            error: Some(self.error.clone()),
            upstream: None,
        })
    }
}

impl ClientCertificate {
    fn verified(self) -> Certificate {
        let ClientCertificate { subject, issuer, dns_names, emails, uris, fingerprint } = self;
        Certificate { subject, issuer, dns_names, emails, uris, fingerprint, der: Vec::new() }
    }
}

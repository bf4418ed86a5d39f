//! One case of `piko plugin test`, and the scenario that it describes.

mod expect;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;
use expect::{Expect, ExpectResponse};
use piko_plugin_host::{Certificate, Listener, Protocol, TlsInfo};
use serde::Deserialize;

use super::harness::chunks::Chunks;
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
    headers: BTreeMap<String, String>,
    body: Option<Body>,
    chunks: Vec<Body>,
    /// The node or a policy responds, and no request hook runs.
    rejected: Option<Rejected>,
    endpoint: Option<String>,
    /// Claims of the verified token.
    claims: Option<Claims>,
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
}

/// The service's response to a forwarded request, which the response hooks receive.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Response {
    status: Option<u16>,
    headers: BTreeMap<String, String>,
    body: Option<Body>,
    chunks: Vec<Body>,
    trailers: BTreeMap<String, String>,
    expect: Option<ExpectResponse>,
}

/// A response of the node, which `on-local-response` receives.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Rejected {
    status: u16,
    error: String,
    #[serde(default)]
    headers: BTreeMap<String, String>,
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
            self.request.is_some()
                || self.body.is_none() && self.response.is_none() && self.endpoint.is_none(),
            "body, endpoint and response only apply to a case with request"
        );
        ensure!(
            self.request.is_some() || self.chunks.is_empty(),
            "chunks only applies to a case with request"
        );
        ensure!(self.body.is_none() || self.chunks.is_empty(), "the case has both body and chunks: keep one");
        ensure!(
            self.rejected.is_none()
                || self.request.is_some() && self.response.is_none() && self.expect.has_status(),
            "rejected needs request and expect.status, and excludes response"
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
        self.expect.compare(report, self.expected_response())
    }

    fn expected_response(&self) -> Option<&ExpectResponse> {
        self.response.as_ref()?.expect.as_ref()
    }

    fn request(
        &self,
        line: &str,
        endpoint: Option<&str>,
        connection: Option<Protocol>,
    ) -> anyhow::Result<Scenario> {
        let (mut headers, body) = (input::header_map(&self.headers)?, self.body.clone().unwrap_or_default());
        body.label(&mut headers);
        let endpoint = endpoint.map(|endpoint| input::qualify(self.tenant.as_deref(), endpoint));
        let mut head = input::head(line, headers, endpoint.as_deref())?;
        head.connection = connection;
        head.claims = self.claims.as_ref().map(input::claims_json).map(Bytes::from);
        head.tenant = self.tenant.as_deref().map(Into::into);
        head.client = self.client_ip.or(head.client);
        if self.sni.is_some() || self.client_certificate.is_some() {
            let certificate = self.client_certificate.clone().map(ClientCertificate::verified);
            head.tls = Some(Arc::new(TlsInfo { sni: self.sni.clone(), certificate, chain: Vec::new() }));
            head.scheme = "https".into();
        }
        let response = self.response.as_ref().map(Response::parse).transpose()?;
        let response = self.rejected.as_ref().map(Rejected::parse).transpose()?.or(response);
        let body = Chunks::new([&body].into_iter().chain(&self.chunks).map(Body::bytes), Default::default());
        Ok(Scenario::Request(Box::new(Request { head, body, response })))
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
    fn parse(&self) -> anyhow::Result<ServiceResponse> {
        ensure!(self.body.is_none() || self.chunks.is_empty(), "response has both body and chunks: keep one");
        let mut headers = input::header_map(&self.headers)?;
        if let Some(body) = &self.body {
            body.label(&mut headers);
        }
        let chunks = self.body.iter().chain(&self.chunks).map(Body::bytes);
        Ok(ServiceResponse {
            status: input::status(self.status).context("response.status")?,
            headers,
            body: Chunks::new(chunks, input::header_map(&self.trailers)?),
            error: None,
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
        })
    }
}

impl ClientCertificate {
    fn verified(self) -> Certificate {
        let ClientCertificate { subject, issuer, dns_names, emails, uris, fingerprint } = self;
        Certificate { subject, issuer, dns_names, emails, uris, fingerprint, der: Vec::new() }
    }
}

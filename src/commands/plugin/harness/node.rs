//! The harness for cases that name a node's file: a real node, with mock services and backends.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{AUTHORIZATION, HOST};
use http::{HeaderValue, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use parking_lot::Mutex;
use piko_gateway::config::Config;
use piko_net::tls::ClientTls;
use piko_plugin_host::{BackendConfig, LocalResponse, PluginError, SendError};
use piko_units::ConfigSpec as _;
use piko_wire::headers;
use tokio::task::JoinSet;

use super::MIN_TIMEOUT;
use super::mocks::MockDirectory;
use super::scenario::{Forwarded, Report, Request, Sent, ServiceResponse, Verdict, error_code};
use crate::commands::client::transport;
use crate::commands::plugin::local::{LocalNode, config, server};

/// How long a case waits for the requests that its plugins send in the background.
const FETCH_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct NodeHarness {
    local: LocalNode,
    pub(crate) directory: Arc<MockDirectory>,
    services: Arc<Mutex<Services>>,
    /// The key of the clients' tokens, in place of the file's.
    key: String,
    /// The file lets a verified `Authorization` header reach plugins and services.
    forwards_authorization: bool,
    _servers: JoinSet<()>,
}

/// The services' part in the present case.
#[derive(Default)]
struct Services {
    responses: VecDeque<ServiceResponse>,
    received: Vec<Sent>,
}

impl NodeHarness {
    /// `live` has the endpoints that get a service. Every backend of every plugin is served by the mocks of its name.
    pub(crate) async fn start(
        file: Config,
        live: Vec<String>,
        directory: MockDirectory,
    ) -> anyhow::Result<NodeHarness> {
        let mut config = config::confine(file, 0)?;
        let key = config::random_key();
        let mut servers = JoinSet::new();
        let proxy = &mut config.proxy;
        let keys = proxy.tenants.values_mut().map(|tenant| &mut tenant.auth).chain([&mut proxy.auth]);
        let mut forwards_authorization = false;
        for auth in keys.filter(|auth| auth.is_enabled()) {
            let original = std::mem::take(auth);
            auth.hmac_secret_key = key.clone().into();
            auth.forward_authorization = original.forward_authorization;
            forwards_authorization |= original.forward_authorization;
        }
        // So that a case can set the client's address.
        proxy.trusted_proxies = vec!["127.0.0.1".to_owned()];
        let directory = Arc::new(directory);
        let mut backends = BTreeMap::new();
        for plugin in &mut config.plugins {
            plugin.timeout = if plugin.timeout > MIN_TIMEOUT { plugin.timeout } else { MIN_TIMEOUT };
            for (name, backend) in &mut plugin.backends {
                if !backends.contains_key(name) {
                    let directory = directory.clone();
                    let own = name.clone();
                    let respond = move |request| mock_backend(directory.clone(), own.clone(), request);
                    backends.insert(name.clone(), server::start(&mut servers, respond).await?);
                }
                *backend = BackendConfig {
                    url: format!("http://{}", backends[name]),
                    timeout: MIN_TIMEOUT,
                    ..BackendConfig::default()
                };
            }
        }
        config.validate().map_err(|invalid| anyhow::anyhow!("{}: {}", invalid.key, invalid.message))?;
        let services = Arc::<Mutex<Services>>::default();
        let mut listeners = Vec::new();
        for endpoint in live {
            let services = services.clone();
            let own = endpoint.clone();
            let addr = server::start(&mut servers, move |request| {
                mock_service(services.clone(), own.clone(), request)
            });
            listeners.push((endpoint, addr.await?.to_string()));
        }
        let mut local = LocalNode::start(config).await?;
        local.listen(&listeners).await?;
        Ok(NodeHarness { local, directory, services, key, forwards_authorization, _servers: servers })
    }

    /// Sends a request as a client would, and waits until the plugins have made this many `fetches`.
    pub(crate) async fn run(&self, request: Request, fetches: usize) -> anyhow::Result<Report> {
        let Request { head, body, responses, .. } = request;
        *self.services.lock() = Services { responses, received: Vec::new() };
        let mut sent = http::Request::new(Full::new(Bytes::from(
            body.restart().finish(None).await.unwrap_or_default().0.concat(),
        )));
        *sent.uri_mut() = format!("http://{}{}", self.local.node.local().proxy, head.target).parse()?;
        *sent.method_mut() = head.method;
        *sent.headers_mut() = Arc::unwrap_or_clone(head.headers);
        let (tenant, name) = match head.endpoint.as_deref().and_then(|endpoint| endpoint.split_once('/')) {
            Some((tenant, name)) => (Some(tenant), Some(name)),
            None => (head.tenant.as_deref(), head.endpoint.as_deref()),
        };
        let claims = head.claims.map(|claims| serde_json::from_slice(&claims)).transpose()?;
        let token = claims.map(|claims| config::sign(&self.key, &claims)).transpose()?;
        // The node never forwards `x-piko-authorization`, which leaves `Authorization` free for the case's own value.
        let token_header = if self.forwards_authorization && !sent.headers().contains_key(AUTHORIZATION) {
            AUTHORIZATION
        } else {
            headers::AUTHORIZATION
        };
        for (name, value) in [
            (HOST, Some(head.authority.to_string())),
            (headers::ENDPOINT, name.map(str::to_owned)),
            (piko_wire::TENANT_ID, tenant.map(str::to_owned)),
            (token_header, token.map(|token| format!("Bearer {token}"))),
            (http::HeaderName::from_static("x-forwarded-for"), head.client.map(|client| client.to_string())),
        ] {
            if let Some(value) = value {
                sent.headers_mut().entry(name).or_insert(HeaderValue::try_from(value)?);
            }
        }
        let (parts, body) = transport::send(sent, ClientTls::load(&Default::default())?).await?.into_parts();
        let response = LocalResponse {
            status: parts.status,
            headers: parts.headers,
            body: body.collect().await?.to_bytes(),
        };
        let waiting = async {
            while self.directory.fetch_count() < fetches {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        // The comparison reports those that are missing.
        let _ = tokio::time::timeout(FETCH_TIMEOUT, waiting).await;
        let attempts = std::mem::take(&mut self.services.lock().received);
        let verdict = verdict(response, &attempts);
        Ok(Report { attempts, fetches: self.directory.take_fetches(), ..Report::new(verdict) })
    }

    pub(crate) async fn shutdown(self) {
        self.local.shutdown().await;
    }
}

fn verdict(response: LocalResponse, attempts: &[Sent]) -> Verdict {
    let errors = [PluginError::Failed, PluginError::BackendFailed, PluginError::BodyTooLarge];
    let code = response.headers.get(headers::ERROR);
    if let Some(error) = errors.into_iter().find(|error| code.is_some_and(|code| code == error_code(*error)))
    {
        return Verdict::Failed(error);
    }
    let Some(sent) = attempts.last().cloned() else { return Verdict::Responded(response) };
    Verdict::Forwarded(Box::new(Forwarded {
        sent,
        response: Some(response),
        sees_response: true,
        ..Forwarded::default()
    }))
}

/// Sends the case's next response, or else an empty one.
async fn mock_service(
    services: Arc<Mutex<Services>>,
    endpoint: String,
    request: http::Request<Incoming>,
) -> anyhow::Result<Response<Full<Bytes>>> {
    let (head, body) = request.into_parts();
    let target = head.uri.to_string();
    let body = body.collect().await?.to_bytes();
    let next = {
        let mut services = services.lock();
        services.received.push(Sent {
            endpoint: Some(endpoint),
            method: head.method,
            target,
            headers: head.headers,
            body,
            upstream: None,
        });
        services.responses.pop_front()
    };
    let Some(ServiceResponse { status, headers, body, .. }) = next else { return Ok(Response::default()) };
    let mut response = Response::new(Full::from(body.finish(None).await.unwrap_or_default().0.concat()));
    *response.status_mut() = status;
    *response.headers_mut() = headers;
    Ok(response)
}

async fn mock_backend(
    directory: Arc<MockDirectory>,
    name: String,
    request: http::Request<Incoming>,
) -> anyhow::Result<Response<Full<Bytes>>> {
    let (head, body) = request.into_parts();
    match directory.respond(
        name,
        http::Request::from_parts(head, body.collect().await?.to_bytes()),
        usize::MAX,
    ) {
        Ok(response) => Ok(response.map(Full::new)),
        Err(SendError::Timeout) => std::future::pending().await,
        Err(_) => anyhow::bail!("mocked as unreachable"),
    }
}

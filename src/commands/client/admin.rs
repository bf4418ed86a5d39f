//! Admin API client and its command-line flags.

use std::io::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, bail};
use bytes::Bytes;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::{Method, Request, Response, header};
use piko_agent::config::ServerUrl;
use piko_config::ConfigError;
use piko_net::tls::{ClientTls, ClientTlsConfig};
use serde_json::Value;
use url::Url;

use super::error::ClientError;
use super::responder::Responder;
use super::transport::{collect, send};
use crate::commands::support::process::TOKEN_VARIABLE;

/// Timeout for a whole request, including the response body.
const TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum response size in bytes.
const MAX_RESPONSE: usize = 64 << 20;

/// Flags for connecting to an admin port. They are global, so they may also follow a subcommand.
#[derive(clap::Args)]
pub(crate) struct AdminArgs {
    /// URL of a node's admin port.
    #[arg(
        long = "server.url",
        global = true,
        value_name = "server.url",
        default_value = "http://localhost:8002"
    )]
    url: String,
    /// File with a bearer token for the admin port [env: PIKO_STATUS_TOKEN, the token itself].
    #[arg(long, global = true, value_name = "FILE")]
    token_file: Option<String>,
    /// PEM file of root certificates to trust instead of the system's.
    #[arg(long = "tls.root-cas", global = true, value_name = "tls.root-cas")]
    root_cas: Option<String>,
    /// PEM file of the client certificate.
    #[arg(long = "tls.cert", global = true, value_name = "tls.cert")]
    cert: Option<String>,
    /// PEM file of the client certificate's key.
    #[arg(long = "tls.key", global = true, value_name = "tls.key")]
    key: Option<String>,
    /// Name to verify the server certificate against, if it differs from the URL's host.
    #[arg(long = "tls.server-name", global = true, value_name = "tls.server-name")]
    server_name: Option<String>,
    /// Skip verification of the server certificate. For testing only.
    #[arg(long = "tls.insecure-skip-verify", global = true)]
    insecure_skip_verify: bool,
    /// Forward the request to the node with this ID.
    #[arg(long, visible_alias = "node", global = true, value_name = "NODE")]
    forward: Option<String>,
}

/// A client for one admin port.
pub(crate) struct Admin {
    pub(crate) url: String,
    token: Option<String>,
    tls: ClientTlsConfig,
    forward: Option<String>,
}

impl Admin {
    /// Creates a client from command-line flags.
    ///
    /// # Errors
    /// If the token file is unreadable, or only one of certificate and key is given.
    pub(crate) fn new(args: AdminArgs) -> anyhow::Result<Admin> {
        let token = match &args.token_file {
            Some(file) => Some(crate::commands::support::secrets::read(file)?),
            None => std::env::var(TOKEN_VARIABLE).ok(),
        };
        let token = token.map(|token| token.trim().to_owned()).filter(|token| !token.is_empty());
        let tls = ClientTlsConfig {
            root_cas: args.root_cas.map(PathBuf::from),
            cert: args.cert.map(PathBuf::from),
            key: args.key.map(PathBuf::from),
            server_name: args.server_name.unwrap_or_default(),
            insecure_skip_verify: args.insecure_skip_verify,
        };
        tls.validate("--tls").map_err(ConfigError::Invalid)?;
        // Warn here rather than per request, since some commands poll indefinitely.
        if token.is_some() && args.url.parse().is_ok_and(|url: ServerUrl| url.is_in_clear()) {
            let message =
                "warning: --server.url is not encrypted, so the token is sent in plaintext; use https";
            let _ = writeln!(std::io::stderr(), "{message}");
        }
        Ok(Admin { url: args.url, token, tls, forward: args.forward })
    }

    /// Creates a client for `url`, with the token from the environment if set.
    pub(crate) fn at(url: String, tls: ClientTlsConfig) -> Admin {
        let token = std::env::var(TOKEN_VARIABLE).ok().filter(|token| !token.trim().is_empty());
        Admin { url, token: token.map(|token| token.trim().to_owned()), tls, forward: None }
    }

    /// Forwards all further requests to `node`. A load balancer may otherwise pick a different node each time.
    pub(crate) fn pin_to_node(&mut self, node: &str) {
        self.forward = Some(node.to_owned());
    }

    /// Fetches `path` as JSON.
    pub(crate) async fn get(&self, path: &str) -> anyhow::Result<Value> {
        self.send(Method::GET, path, &[]).await
    }

    /// Fetches `path` as JSON, together with the node that has responded to this very request.
    pub(crate) async fn get_with_responder(&self, path: &str) -> anyhow::Result<(Value, Responder)> {
        self.with_timeout(async {
            let response = self.request(Method::GET, path, &[], Bytes::new()).await?;
            let responder = Responder::of(response.headers());
            let body = collect(response.into_body(), MAX_RESPONSE).await?;
            Ok((parse(&body)?, responder))
        })
        .await
    }

    /// Sends a request without a body and parses the JSON response.
    pub(crate) async fn send(
        &self,
        method: Method,
        path: &str,
        query: &[(&str, &str)],
    ) -> anyhow::Result<Value> {
        self.send_body(method, path, query, Bytes::new()).await
    }

    /// Sends a request and parses the JSON response.
    pub(crate) async fn send_body(
        &self,
        method: Method,
        path: &str,
        query: &[(&str, &str)],
        body: Bytes,
    ) -> anyhow::Result<Value> {
        parse(&self.bytes(method, path, query, body).await?)
    }

    /// Fetches `path` as text.
    pub(crate) async fn text(&self, path: &str, query: &[(&str, &str)]) -> anyhow::Result<String> {
        Ok(String::from_utf8_lossy(&self.bytes(Method::GET, path, query, Bytes::new()).await?).into_owned())
    }

    /// Fetches `path` without buffering the body. The timeout covers only the response head.
    pub(crate) async fn stream(&self, path: &str, query: &[(&str, &str)]) -> anyhow::Result<Incoming> {
        Ok(self.with_timeout(self.request(Method::GET, path, query, Bytes::new())).await?.into_body())
    }

    async fn bytes(
        &self,
        method: Method,
        path: &str,
        query: &[(&str, &str)],
        body: Bytes,
    ) -> anyhow::Result<Bytes> {
        self.with_timeout(async {
            collect(self.request(method, path, query, body).await?.into_body(), MAX_RESPONSE).await
        })
        .await
    }

    async fn with_timeout<T>(&self, work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
        match tokio::time::timeout(TIMEOUT, work).await {
            Ok(result) => result,
            Err(_) => Err(ClientError::TimedOut { url: self.url.clone(), within: TIMEOUT }.into()),
        }
    }

    /// Returns the response if it is successful.
    async fn request(
        &self,
        method: Method,
        path: &str,
        query: &[(&str, &str)],
        body: Bytes,
    ) -> anyhow::Result<Response<Incoming>> {
        let url = &self.url;
        let invalid_url =
            || format!("{url:?} is not a valid admin URL; expected a URL like http://localhost:8002");
        let mut target = Url::parse(url).with_context(invalid_url)?;
        target.set_path(&format!("{}{path}", target.path().trim_end_matches('/')));
        let forward = self.forward.as_deref().map(|node| ("forward", node));
        for (name, value) in query.iter().copied().chain(forward) {
            target.query_pairs_mut().append_pair(name, value);
        }
        let tls = match target.scheme() {
            "https" => ClientTls::load(&self.tls)?,
            "http" => ClientTls::untrusting()?,
            _ => bail!(invalid_url()),
        };
        let mut request = Request::builder().method(method).uri(target.as_str());
        if let Some(token) = &self.token {
            request = request.header(header::AUTHORIZATION, format!("Bearer {token}"));
        }
        let request = request.body(Full::new(body)).with_context(invalid_url)?;
        let response = send(request, tls).await.map_err(|e| ClientError::unreachable(url, "the node", &e))?;
        let status = response.status();
        if !status.is_success() {
            let body = collect(response.into_body(), MAX_RESPONSE).await;
            let body = body.ok().and_then(|body| serde_json::from_slice::<Value>(&body).ok());
            return Err(ClientError::status(url, status, &body.unwrap_or_default()).into());
        }
        Ok(response)
    }
}

fn parse(body: &[u8]) -> anyhow::Result<Value> {
    serde_json::from_slice(body).context("response is not JSON; is this an admin port?")
}

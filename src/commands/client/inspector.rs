//! Client for an agent's inspector, reached locally or through a node.

use std::time::Duration;

use anyhow::{Context as _, bail};
use http_body_util::Full;
use hyper::{Method, Request};
use piko_net::tls::ClientTls;
use serde_json::Value;
use url::form_urlencoded;

use super::admin::{Admin, AdminArgs};
use super::error::ClientError;
use super::transport::{collect, send};

/// Timeout for a whole request. Longer than the inspector's long poll.
const TIMEOUT: Duration = Duration::from_secs(40);
/// Maximum response size in bytes, more than the inspector stores.
const MAX_RESPONSE: usize = 256 << 20;

/// The flag that selects a local agent.
#[derive(clap::Args)]
pub(crate) struct InspectorArgs {
    /// URL of the agent's inspector, as printed when the agent starts.
    #[arg(id = "inspector_url", long = "url", value_name = "URL", default_value = "http://127.0.0.1:4040")]
    url: String,
}

/// Flags that select a remote agent through a node.
#[derive(clap::Args)]
pub(crate) struct RemoteArgs {
    /// Query the agent with this tunnel (see `piko tunnels`) through a node, instead of a local agent. The agent must
    /// allow this with `inspect.nodes`.
    #[arg(long, global = true, value_name = "NUMBER")]
    tunnel: Option<u64>,
    #[command(flatten)]
    admin: AdminArgs,
}

/// The source of captured requests.
pub(crate) enum Source {
    Local(Inspector),
    /// A node and a tunnel ID.
    Remote(Admin, u64),
}

impl Source {
    pub(crate) fn new(local: &InspectorArgs, remote: RemoteArgs) -> anyhow::Result<Source> {
        Ok(match remote.tunnel {
            Some(tunnel) => Source::Remote(Admin::new(remote.admin)?, tunnel),
            None => Source::Local(Inspector::new(local)),
        })
    }

    /// Fetches `path` of the inspector's API.
    pub(crate) async fn get(&self, path: &str) -> anyhow::Result<Value> {
        let (admin, tunnel) = match self {
            Source::Local(inspector) => return inspector.get(path).await,
            Source::Remote(admin, tunnel) => (admin, tunnel),
        };
        let (path, query) = path.split_once('?').unwrap_or((path, ""));
        let query: Vec<_> = form_urlencoded::parse(query.as_bytes()).collect();
        let query: Vec<_> = query.iter().map(|(name, value)| (&**name, &**value)).collect();
        let resource = path.trim_start_matches("/api/");
        admin.send(Method::GET, &format!("/status/upstream/tunnels/{tunnel}/{resource}"), &query).await
    }
}

pub(crate) struct Inspector {
    url: String,
}

impl Inspector {
    pub(crate) fn new(args: &InspectorArgs) -> Inspector {
        Inspector { url: args.url.trim_end_matches('/').to_owned() }
    }

    pub(crate) async fn get(&self, path: &str) -> anyhow::Result<Value> {
        self.request_json(Method::GET, path, None).await
    }

    /// Sends a POST request with the token that the inspector issues to local programs.
    pub(crate) async fn post(&self, path: &str) -> anyhow::Result<Value> {
        let token = self.get("/api/token").await?;
        let token = token["token"].as_str().context("the response has no token; is this an inspector?")?;
        self.request_json(Method::POST, path, Some(token)).await
    }

    async fn request_json(&self, method: Method, path: &str, token: Option<&str>) -> anyhow::Result<Value> {
        let url = &self.url;
        let mut request = Request::builder().method(method).uri(format!("{url}{path}"));
        if let Some(token) = token {
            request = request.header("x-piko-inspect-token", token.as_bytes());
        }
        let request = request.body(Full::default());
        let request = request.with_context(|| {
            format!("{url:?} is not a valid URL; expected a URL like http://127.0.0.1:4040")
        })?;
        let exchange = async {
            let response = send(request, ClientTls::untrusting()?).await;
            let response =
                response.map_err(|e| ClientError::unreachable(url, "an agent with an inspector", &e))?;
            let status = response.status();
            let body = collect(response.into_body(), MAX_RESPONSE).await?;
            let json: Value =
                serde_json::from_slice(&body).context("response is not JSON; is this an inspector?")?;
            match (status.is_success(), json["error"].as_str()) {
                (true, _) => Ok(json),
                (false, Some(message)) => bail!("{message}"),
                (false, None) => Err(ClientError::status(url, status, &json).into()),
            }
        };
        match tokio::time::timeout(TIMEOUT, exchange).await {
            Ok(result) => result,
            Err(_) => Err(ClientError::TimedOut { url: url.clone(), within: TIMEOUT }.into()),
        }
    }
}

//! Forward authentication: an external service authorizes each request.
//!
//! This file calls the service within its limits. `message.rs` builds the request and reads the response.

mod message;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderName, Request, Response};
use piko_net::LogThrottle;
use piko_net::http_client::{HttpClient, Limits};
use piko_net::tls::LiveClientTls;
use piko_wire::EndpointKey;
use tracing::warn;

use crate::auth::request::{AuthRequest, AuthResult};
use crate::config::{ForwardAuthConfig, ForwardAuthSettings};
use crate::failure::Failure;
use crate::resolve::destination::Endpoints;
use crate::share::{ConcurrencyLimit, Tenant};

/// Maximum concurrent requests to one auth service, each of which may hold a connection. Others wait, up to the
/// timeout.
const MAX_IN_FLIGHT: usize = 256;
/// Maximum size of a response body, which is buffered. Enough for a sign-in page.
const MAX_BODY: usize = 256 << 10;
/// Minimum time between two warnings about one auth service.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The `forward_auth` method.
pub(crate) struct ForwardAuth {
    settings: ForwardAuthSettings,
    target: Target,
    timeout: Duration,
    permits: Arc<ConcurrencyLimit>,
    log_throttle: LogThrottle,
}

enum Target {
    Url(Box<HttpClient>),
    Endpoint(EndpointKey),
}

impl ForwardAuth {
    pub(crate) fn load(config: &ForwardAuthConfig) -> Result<ForwardAuth, String> {
        let settings = config.parse("forward_auth").map_err(|invalid| invalid.message)?;
        let timeout = config.timeout.get();
        let target = match &settings.endpoint {
            Some(endpoint) => Target::Endpoint(endpoint.clone()),
            None => {
                let tls = LiveClientTls::load(&config.tls).map_err(|error| error.to_string())?;
                let client = HttpClient::new(tls, Limits { timeout, max_body: MAX_BODY });
                Target::Url(Box::new(client.without_redirects()))
            }
        };
        let permits = ConcurrencyLimit::new(MAX_IN_FLIGHT, usize::MAX);
        Ok(ForwardAuth { settings, target, timeout, permits, log_throttle: LogThrottle::new(LOG_INTERVAL) })
    }

    /// The request headers that only the auth service may set.
    pub(crate) fn copied_headers(&self) -> &[HeaderName] {
        &self.settings.copy_headers
    }

    /// Lets the auth service decide. `stripped` is the prefix that routes have removed from the path.
    pub(crate) async fn check(
        &self,
        request: &AuthRequest<'_>,
        stripped: &str,
        tenant: &Tenant,
        endpoints: &dyn Endpoints,
    ) -> AuthResult {
        let Some(request) = message::request(request, stripped, &self.settings) else {
            return AuthResult::Forbidden;
        };
        // The future is boxed, to keep the caller's small for requests that use other methods.
        let sending = Box::pin(self.send(request, tenant, endpoints));
        let response = match tokio::time::timeout(self.timeout, sending).await {
            Ok(Ok(response)) => response,
            Ok(Err(error)) => return self.unavailable(&error),
            Err(_) => return self.unavailable(&format!("no complete response within {:?}", self.timeout)),
        };
        match response.status().as_u16() {
            200..=299 => AuthResult::Allowed(message::identity(response.headers(), self.copied_headers())),
            300..=499 => AuthResult::Respond(Box::new(message::denial(response))),
            status => self.unavailable(&format!("responded with status {status}")),
        }
    }

    async fn send(
        &self,
        request: Request<Bytes>,
        tenant: &Tenant,
        endpoints: &dyn Endpoints,
    ) -> Result<Response<Bytes>, String> {
        // The default tenant may be the only one, so it has no share. The queue still takes it in turn.
        let share = if tenant.is_some() { Some(tenant) } else { None };
        let permit = self.permits.clone().acquire(share);
        let _permit = permit.await.map_err(|_| "too many requests are waiting")?;
        match &self.target {
            Target::Url(client) => client.send(request).await.map_err(|error| error.to_string()),
            Target::Endpoint(endpoint) => endpoints.send(endpoint, request, MAX_BODY).await,
        }
    }

    fn unavailable(&self, error: &str) -> AuthResult {
        if self.log_throttle.should_log() {
            // The log leaves out the query, which may contain a secret.
            let service = match &self.target {
                Target::Url(_) => self.settings.uri.authority().map(ToString::to_string).unwrap_or_default(),
                Target::Endpoint(endpoint) => endpoint.to_string(),
            };
            warn!(service, path = self.settings.uri.path(), error, "auth service is unavailable");
        }
        AuthResult::Unavailable(Failure::AuthServiceUnavailable)
    }
}

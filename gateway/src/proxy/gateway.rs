//! The state behind one worker's [`pingora_proxy::ProxyHttp`] implementation.

use std::sync::Arc;
use std::time::Duration;

use piko_auth::{Claims, Denied};
use piko_policy::{Failure, FileCredential};
use piko_telemetry::access_log::AccessLog;
use piko_telemetry::traces::Traces;
use piko_tunnel::shutdown::StreamTracker;
use piko_wire::TenantId;
use pingora_error::Result;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::config::ProxyConfig;
use crate::downstream::client::Client;
use crate::metrics::Metrics;
use crate::replicated::revocation::Revocations;
use crate::route::Router;
use crate::runtime::phase::Phase;
use crate::runtime::recheck::Holder;
use crate::snapshot::{Current, Snapshot};
use crate::withdrawal::{AdmittedToken, Credentials, Withdrawal};

/// Per-request timeouts on the client side.
#[derive(Debug, Clone, Copy)]
pub(super) struct Timeouts {
    /// The longest wait between two reads of the request body.
    pub(super) request_body: Option<Duration>,
    /// The longest wait for the client to accept pending response bytes.
    pub(super) write: Option<Duration>,
}

/// What a worker needs to serve requests. It is immutable: a reload builds a new one, and requests in flight
/// keep the old.
#[derive(Clone)]
pub(crate) struct Gateway {
    pub(super) router: Arc<Router>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) snapshot: Arc<Snapshot>,
    /// The latest snapshot, which is read only to end a request whose access is withdrawn.
    pub(super) current: Current,
    pub(super) revocations: Arc<Revocations>,
    pub(super) access_log: AccessLog,
    pub(super) traces: Traces,
    pub(super) phase: watch::Receiver<Phase>,
    /// The signal to close WebSockets cleanly, which comes shortly before the grace period ends.
    pub(super) close_websockets: CancellationToken,
    /// The signal that the grace period has ended. Each worker has its own token, since every request waits on it.
    pub(super) abort_requests: CancellationToken,
    pub(super) streams: Arc<StreamTracker>,
    pub(super) timeouts: Timeouts,
    pub(super) max_header_bytes: usize,
    /// Whether HTTP/1 connections may be reused.
    pub(super) keep_alive: bool,
}

impl Gateway {
    pub(super) fn config(&self) -> &ProxyConfig {
        &self.snapshot.config.proxy
    }

    pub(super) fn is_draining(&self) -> bool {
        self.phase.borrow().is_draining()
    }

    /// Turns keep-alive off if the node drains, which must happen before a response starts. A client that read
    /// `keep-alive` from a draining node would lose its next request.
    pub(super) fn close_if_draining(&self, client: &Client) {
        if self.is_draining() {
            client.set_keep_alive(false);
        }
    }

    /// Describes a client's token as it acts for `tenant`, in the form that [`Gateway::while_authorized`] watches.
    pub(super) fn admitted_token<'a>(
        &self,
        claims: &'a Claims,
        tenant: Option<&'a TenantId>,
    ) -> AdmittedToken<'a> {
        AdmittedToken { claims, tenant, tenant_version: self.snapshot.guards.tenants.version(tenant) }
    }

    /// Runs `work` until it ends, or until the token or a credential that the policies accepted loses its access. The
    /// outer error is that withdrawal. A request without a token is not watched for its tenant's deletion, which ends it
    /// anyway by closing the tenant's tunnels.
    pub(super) async fn while_authorized(
        &self,
        token: Option<AdmittedToken<'_>>,
        policy_credentials: &[Arc<FileCredential>],
        work: impl Future<Output = Result<()>>,
    ) -> Result<Result<()>, Failure> {
        let credentials = Credentials::new(Holder::Client, token, None).with_policies(policy_credentials);
        tokio::select! {
            biased;
            withdrawal = credentials.withdrawn(&self.current, &self.revocations) => Err(match withdrawal {
                Withdrawal::Revoked => Failure::Denied(Denied::Revoked),
                Withdrawal::RemovedFromPolicy => Failure::AccessDenied,
                _ => Failure::Denied(Denied::Invalid),
            }),
            result = work => Ok(result),
        }
    }
}

//! In-place token renewal: a tunnel sends the token file's contents to its node whenever they change.
//!
//! The first message repeats the handshake's token. It tells the node not to ask for a reconnect before expiry, and
//! covers a file that changed during the handshake. Nodes of earlier releases ignore these messages.

use std::sync::Arc;
use std::time::Duration;

use piko_tunnel::control::{BearerToken, Message};
use tokio::time::{Instant, sleep_until};
use tracing::{info, warn};

use crate::dial::cluster::Cluster;

/// Interval between reads of the token file. Polling also works for Kubernetes volumes, which swap symbolic links.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Delay before a refused token is sent again. The node may not have had its key yet.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// The renewal state of one tunnel.
pub(crate) struct Renewal {
    /// `None` if the token cannot change.
    cluster: Option<Arc<Cluster>>,
    next_poll: Instant,
    sent: Option<String>,
    /// Whether `sent` replaced an earlier token.
    changed: bool,
    /// Whether the refusal of `sent` has been logged.
    reported: bool,
    retry_at: Option<Instant>,
}

impl Renewal {
    pub(crate) fn new(cluster: Option<Arc<Cluster>>) -> Renewal {
        let cluster = cluster.filter(|cluster| cluster.has_renewable_token());
        Renewal {
            cluster,
            next_poll: Instant::now(),
            sent: None,
            changed: false,
            reported: false,
            retry_at: None,
        }
    }

    /// Waits until there is a token to send. Cancel safe.
    pub(super) async fn next(&mut self) -> Message {
        let Some(cluster) = &self.cluster else { return std::future::pending().await };
        loop {
            sleep_until(self.next_poll).await;
            let now = Instant::now();
            self.next_poll = now + POLL_INTERVAL;
            // A missing or empty file is probably being replaced.
            let Some(token) = cluster.current_token() else { continue };
            if self.sent.as_ref() != Some(&token) {
                self.changed = self.sent.replace(token.clone()).is_some();
                self.reported = false;
            } else if self.retry_at.is_none_or(|at| at > now) {
                continue;
            }
            self.retry_at = None;
            return Message::Renew { token: BearerToken(token) };
        }
    }

    pub(super) fn accepted(&self) {
        if self.changed {
            info!("token renewed");
        }
    }

    pub(super) fn refused(&mut self, code: &str, reason: &str) {
        self.retry_at = Some(Instant::now() + RETRY_DELAY);
        if !std::mem::replace(&mut self.reported, true) {
            warn!(code, reason, "the node refused the new token; the tunnel keeps the previous one");
        }
    }
}

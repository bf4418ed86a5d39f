//! Idle connections of a service that may not keep them.
//!
//! Some services close each connection right behind its answer and do not say so. A request that meets the close is lost,
//! unless it can be sent again. So one that cannot waits for a moment whether the connection closes, until the service has
//! answered once more on one that had been idle. A new connection instead would be no help where a service serves one at a
//! time: it would wait for the idle one to end.

use std::sync::atomic::Ordering::Relaxed;

use super::{Pool, ServiceResponse};
use crate::client::body::Body;
use crate::client::error::NoResponse;
use crate::client::h1::H1Connection;
use crate::client::request::ServiceRequest;
use crate::limits::IDLE_CLOSE_WAIT;

impl Pool {
    /// Whether the idle connection may be about to close, and the request could not be retried if it did.
    pub(super) fn needs_close_wait(&self, head: &ServiceRequest) -> bool {
        !self.keeps_idle.load(Relaxed) && !head.is_retryable()
    }

    /// Sends a request on an idle connection after waiting briefly for it to close.
    pub(super) async fn send_after_close_wait(
        &self,
        mut conn: Box<H1Connection>,
        head: Box<ServiceRequest>,
        body: Body,
    ) -> Result<ServiceResponse, NoResponse> {
        conn.wait_for_close(IDLE_CLOSE_WAIT).await;
        self.send_on_idle(conn, head, body).await
    }

    /// Records whether an idle connection served another request.
    pub(super) fn record_idle_reuse(&self, kept: bool) {
        // Every thread reads this, so write only on a change.
        if self.keeps_idle.load(Relaxed) != kept {
            self.keeps_idle.store(kept, Relaxed);
        }
    }
}

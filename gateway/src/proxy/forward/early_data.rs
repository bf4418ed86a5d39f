//! A TCP client's first bytes, which follow CONNECT without waiting for its response. This saves a round trip.
//!
//! They stay in the client's read buffer until an upstream accepts the stream, so a retry finds them again.

use std::sync::atomic::Ordering::Relaxed;

use piko_policy::Body;
use piko_tunnel::stream::send::Sender;
use pingora_error::Error;

use super::attempt::Attempt;

/// The maximum number of early writes. The agent reads nothing while it connects, and h2 closes a tunnel on which tiny
/// frames pile up.
const MAX_WRITES: usize = 4;

/// Sends what the client has written, and counts it in [`Attempt::early_bytes`]. Returns when the client disconnects.
/// It is cancel safe.
pub(super) async fn send(attempt: &Attempt<'_>, stream: &mut Sender) -> Box<Error> {
    for _ in 0..MAX_WRITES {
        let data = match attempt.client.peek(attempt.early_bytes.load(Relaxed)).await {
            Ok(data) if is_allowed(attempt) => data,
            Ok(_) => break,
            Err(disconnected) => return disconnected,
        };
        // If the write fails, the response reports the cause.
        let Ok(written) = stream.write(data).await else { break };
        attempt.early_bytes.fetch_add(written, Relaxed);
    }
    attempt.client.disconnected().await
}

/// Whether the attempt may send early data, which rules out a failover, bypasses body filters, and arrives before a
/// plugin can reject the response.
fn is_allowed(attempt: &Attempt<'_>) -> bool {
    attempt.probe_timeout.is_none()
        && !attempt.upstream.target().is_suspect()
        && !attempt
            .gateway
            .router
            .has_several_agents(&attempt.admitted.route, attempt.ctx.current.upstreams.claim())
        && attempt.ctx.body_filters(Body::Upgraded).is_none()
        && !attempt.ctx.current.plugins.as_ref().is_some_and(|plugins| plugins.wants_response())
}

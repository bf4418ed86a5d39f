//! The one place where a response is relayed while the client's body is read.
//!
//! A response hook learns at its start whether the body can be sent again. That must still be true when it asks for a
//! retry, so nothing reads the body until the hook returns.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Poll;

use super::error::AttemptError;
use crate::downstream::client::Client;
use crate::proxy::reroutes::allowance::Upload;

/// Drives both directions until `download` has relayed the response, or either of them fails.
///
/// `upload` sends or discards the request body, and then waits for a disconnect. `shared` is the state that the request
/// body shares with the response hooks.
pub(super) fn run(
    client: &Client,
    shared: Option<Arc<Upload>>,
    mut upload: Pin<&mut impl Future<Output = AttemptError>>,
    mut download: Pin<&mut impl Future<Output = Result<(), AttemptError>>>,
) -> impl Future<Output = Result<(), AttemptError>> {
    poll_fn(move |cx| {
        // A pause begins and ends during this poll, so the upload needs no waker to resume.
        if let Poll::Ready(result) = download.as_mut().poll(cx) {
            return Poll::Ready(result);
        }
        if shared.as_ref().is_some_and(|shared| shared.is_paused.load(Relaxed)) {
            // The upload would have noticed a client that leaves, whose request must not be retried.
            return client.poll_reset(cx).map(|error| Err(AttemptError::Client(error)));
        }
        upload.as_mut().poll(cx).map(Err)
    })
}

//! Informational (1xx) responses, such as 103 Early Hints (RFC 8297), forwarded from a service to the node.
//!
//! They arrive while the final head is awaited, from hyper for HTTP/1 and from `h2.rs` for HTTP/2. Both run in the
//! request's own task, so a short queue without wakers is enough, and it costs other requests little.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;
use h2::server::SendResponse;
use http::{HeaderMap, Request, Response, StatusCode, Version};
use parking_lot::Mutex;
use piko_tunnel::limits::MAX_INFORMATIONAL;
use piko_wire::headers;

/// The sending half of one request's queue of informational responses.
#[derive(Debug, Clone, Default)]
pub(crate) struct InformationalSender(Arc<Mutex<VecDeque<Response<()>>>>);

/// The receiving half.
pub(crate) struct InformationalReceiver {
    heads: InformationalSender,
    /// How many more may be forwarded. Bounds a service that sends them endlessly.
    remaining: usize,
}

pub(crate) fn channel() -> (InformationalSender, InformationalReceiver) {
    let heads = InformationalSender::default();
    (heads.clone(), InformationalReceiver { heads, remaining: MAX_INFORMATIONAL })
}

impl InformationalSender {
    /// Registers for the informational responses to an HTTP/1 request.
    pub(crate) fn listen<B>(self, request: &mut Request<B>) {
        hyper::ext::on_informational(request, move |head| self.push(head.status(), head.headers()));
    }

    /// Queues a response. Drops 100, because the node handles `Expect` itself, and 101, which HTTP/2 does not support
    /// (RFC 9113, section 8.6).
    pub(crate) fn push(&self, status: StatusCode, headers: &HeaderMap) {
        if matches!(status, StatusCode::CONTINUE | StatusCode::SWITCHING_PROTOCOLS) {
            return;
        }
        let mut heads = self.0.lock();
        // Hints are optional, so a full queue drops them.
        if heads.len() >= MAX_INFORMATIONAL {
            return;
        }
        let mut response = Response::new(());
        *response.status_mut() = status;
        *response.version_mut() = Version::HTTP_2;
        let mut headers = headers.clone();
        headers::strip(&mut headers);
        *response.headers_mut() = headers;
        heads.push_back(response);
    }
}

impl InformationalReceiver {
    /// Returns the next queued response. Registers no waker, so the request must be polled first. Stays pending if
    /// there is none; the final head ends the caller's wait. Cancel safe.
    pub(crate) async fn next(&mut self) -> Response<()> {
        poll_fn(|_| self.pop().map_or(Poll::Pending, Poll::Ready)).await
    }

    fn pop(&mut self) -> Option<Response<()>> {
        if self.remaining == 0 { None } else { self.heads.0.lock().pop_front() }
    }

    /// Forwards the responses that arrived together with the final head.
    pub(crate) fn flush(&mut self, respond: &mut SendResponse<Bytes>) {
        while let Some(head) = self.pop() {
            self.send(head, respond);
        }
    }

    /// Forwards one response and counts it against the limit.
    pub(crate) fn send(&mut self, head: Response<()>, respond: &mut SendResponse<Bytes>) {
        self.remaining -= 1;
        // Fails only on a reset stream, which the caller detects separately.
        let _ = respond.send_informational(head);
    }
}

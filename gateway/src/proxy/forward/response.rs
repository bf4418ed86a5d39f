//! An upstream's answer on its way to the client: what the head gets here, and the body behind it.

use futures_util::FutureExt as _;
use http::{HeaderMap, Method, Response, StatusCode, Version, header};
use piko_tunnel::boxed::boxed;
use piko_tunnel::stream::receive::Receiver;
use piko_wire::{grpc, headers};
use pingora_http::ResponseHeader;

use super::attempt::Attempt;
use super::error::AttemptError;
use super::response_body::{Next, ResponseBody};
use crate::error::Failure;
use crate::proxy::context::Request;
use crate::proxy::filter::server_timing;
use crate::proxy::filter::server_timing::Times;
use crate::proxy::filter::{request_id, wasm};
use crate::proxy::limiter::Permit;
use crate::proxy::local_reply::pages::Page;
use crate::route::Kind;

impl Attempt<'_, '_> {
    /// Passes an answer on whose head is here. It has begun then: what came of it goes to the client, and if it broke
    /// off, that follows, however soon after the head it was.
    pub(crate) async fn pass(
        &self,
        parts: http::response::Parts,
        body: Receiver,
    ) -> Result<(), AttemptError> {
        let mut body = ResponseBody::new(body);
        let mut ended = body.is_ended();
        let stalled = body.stalled();
        if grpc::may_stay_open(&parts.headers) {
            self.release();
        }
        self.note_agent(&parts.headers);
        let mut parts = super::headers::answer(parts).map_err(AttemptError::last)?;
        self.begin(&mut parts.headers);
        let mut head = ResponseHeader::from(parts);
        if let Some(page) = self.gateway.pages.of_agent(&head, &self.client.head().headers) {
            // Boxed, as all that few requests need: each request's future has room for the rest of its way.
            return Box::pin(self.pass_page(page, head)).await;
        }
        self.response_hook(&mut head).await?;
        self.recognise(&mut head)?;
        self.client.queue_head(head, ended).map_err(AttemptError::Client)?;
        // What has come with the head goes out with it.
        let mut next = if ended { None } else { body.next_now() };
        loop {
            let mut broken = None;
            match next {
                None => {}
                Some(Ok(Next::Data(data, end))) => {
                    self.client.queue(data, end).map_err(AttemptError::Client)?;
                    ended = end;
                    // A large frame mostly has a small one before it (see `FrameSize::next`): they share a write.
                    if !ended
                        && self.client.has_room()
                        && let Some(more) = body.next_now()
                    {
                        next = Some(more);
                        continue;
                    }
                }
                Some(Ok(Next::End(trailers))) => {
                    self.client.queue_end(trailers).map_err(AttemptError::Client)?;
                    ended = true;
                }
                Some(Err(error)) => broken = Some(error),
            }
            tokio::select! {
                biased;
                flushed = self.client.flush(self.gateway.timeouts.write) => flushed.map_err(AttemptError::Client)?,
                () = stalled.wait() => return Err(AttemptError::stalled()),
            }
            if let Some(error) = broken {
                return Err(AttemptError::body(error));
            }
            if ended {
                return Ok(());
            }
            next = Some(body.next().await);
        }
    }

    /// Answers a browser with a page in place of an agent's JSON, which is not read.
    async fn pass_page(&self, page: &Page, mut head: ResponseHeader) -> Result<(), AttemptError> {
        let body = page.settle(&mut head, &self.client.head().headers).map_err(AttemptError::Client)?;
        self.response_hook(&mut head).await?;
        // RFC 9110, section 9.3.2.
        let empty = self.client.head().method == Method::HEAD;
        self.client.queue_head(head, empty).map_err(AttemptError::Client)?;
        if !empty {
            self.client.queue(body, true).map_err(AttemptError::Client)?;
        }
        self.client.flush(self.gateway.timeouts.write).await.map_err(AttemptError::Client)
    }

    /// An informational answer. HTTP/1.0 has none; a 100 was sent by this node already.
    ///
    /// What the client does not take at once goes with what follows. Nobody waits for it: heads have no flow control, and
    /// while an agent's next ones are not asked for, h2 keeps them without end.
    pub(crate) fn interim(&self, interim: Response<()>) -> Result<(), AttemptError> {
        let (parts, ()) = interim.into_parts();
        let version = self.client.head().version;
        let ours = matches!(parts.status, StatusCode::CONTINUE | StatusCode::SWITCHING_PROTOCOLS);
        if ours || version < Version::HTTP_11 {
            return Ok(());
        }
        self.client.queue_head(ResponseHeader::from(parts), false).map_err(AttemptError::Client)?;
        self.client.flush(None).now_or_never().unwrap_or(Ok(())).map_err(AttemptError::Client)
    }

    /// What is open from here on does not count among the requests at work.
    pub(crate) fn release(&self) {
        self.in_flight.release();
        self.ctx.place.iter().for_each(Permit::release);
    }

    /// The answer begins: the client reads its request's id with it, and where the time went.
    pub(crate) fn begin(&self, answer: &mut HeaderMap) {
        self.gateway.end_if_leaving(self.client);
        let whole = self.ctx.started.elapsed();
        // Of one try after another, the first answer's stays.
        let _ = self.ctx.first_byte.set(whole);
        if let Some(since) = self.since {
            let Request { queued, given_up, tries, .. } = *self.ctx;
            let times = Times { whole, queued, given_up, upstream: since.elapsed(), tries };
            server_timing::show(answer, times);
        }
        if let Some(id) = request_id::told(answer, self.client.head(), self.gateway.request_ids) {
            answer.insert(headers::REQUEST_ID, id);
        }
    }

    /// Notes which agent of another node answered, for the access log.
    pub(crate) fn note_agent(&self, answer: &HeaderMap) {
        if let Kind::Node { .. } = self.in_flight.target().kind()
            && let Some(id) = answer.get(headers::FORWARD)
        {
            let _ = self.ctx.agent.set(id.clone());
        }
    }

    /// Gives the client the cookie that it is to be known again by, if it needs one.
    pub(crate) fn recognise(&self, head: &mut ResponseHeader) -> Result<(), AttemptError> {
        let Some(cookie) = &self.ctx.known.cookie else { return Ok(()) };
        let given = head.append_header(header::SET_COOKIE, cookie.clone());
        given.map(drop).map_err(|_| AttemptError::last(Failure::Internal))
    }

    /// Shows the head to the plugins that asked for it.
    pub(crate) async fn response_hook(&self, head: &mut ResponseHeader) -> Result<(), AttemptError> {
        let Some(taken) = &self.ctx.taken else { return Ok(()) };
        let shown = boxed(|| wasm::on_response(taken, head, self.ctx.endpoint.as_ref())).await;
        shown.map_err(|_| AttemptError::last(Failure::Plugin))
    }
}

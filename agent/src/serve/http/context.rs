//! A listener's settings and the inspector's recording, as the relay of one request sees them.

use std::sync::Arc;
use std::time::Duration;

use http::{HeaderMap, StatusCode};
use piko_service::client::body::{Body, BodyTap};
use piko_service::client::request::ServiceRequest;
use piko_service::relay::{Direction, RequestContext};
use piko_tunnel::Windows;
use piko_tunnel::stream::body::RecvBody;
use piko_wire::EndpointId;

use crate::recording::capture::{RecordedRequest, TappedBody};
use crate::service::Service;
use crate::service::rewrite::ResponseRewriter;

/// The state of one request, through which the relay reaches the listener.
pub(super) struct ListenerContext<'a> {
    pub(super) service: &'a Service,
    pub(super) response_rewriter: Option<Box<ResponseRewriter>>,
    /// The inspector's record of the request.
    pub(super) recording: Option<&'a RecordedRequest>,
    pub(super) windows: Arc<Windows>,
}

impl RequestContext for ListenerContext<'_> {
    fn endpoint(&self) -> &EndpointId {
        &self.service.endpoint
    }

    fn windows(&self) -> &Arc<Windows> {
        &self.windows
    }

    fn timeout(&self) -> Option<Duration> {
        self.service.timeout
    }

    fn permit_upgrades(&self, head: &mut ServiceRequest) {
        head.permit_upgrades(&self.service.upgrades);
    }

    fn request_body(&self, body: RecvBody) -> Body {
        match self.recording {
            Some(recording) => Body::streaming(TappedBody::new(body, recording.tap(Direction::Up))),
            None => Body::streaming(body),
        }
    }

    fn tap(&self, direction: Direction) -> Option<Box<dyn BodyTap>> {
        Some(self.recording?.tap(direction))
    }

    fn rewrite_response(&self, headers: &mut HeaderMap) {
        if let Some(response_rewriter) = &self.response_rewriter {
            response_rewriter.apply(headers);
        }
    }

    fn record_response(&self, status: StatusCode, headers: &HeaderMap) {
        if let Some(recording) = self.recording {
            recording.response_head(status, headers);
        }
    }

    fn logged_headers(&self, headers: &HeaderMap) -> Option<String> {
        self.service.access_log.config.response_headers.show(headers)
    }
}

//! The agent's access log: one line per request, with the configured fields and headers.

use std::time::Instant;

use http::{HeaderValue, Method, Request, header};
use piko_service::client::connect;
use piko_service::client::error::AgentFailure;
use piko_service::relay::exchange::ResponseSummary;
use piko_telemetry::access_line;
use piko_telemetry::access_log::{Field, ms};
use piko_telemetry::traces::Context;
use piko_wire::headers::DESTINATION;

use crate::service::{Service, Target};

/// Request data captured for the log line before the request is forwarded.
pub(super) struct Line {
    started: Instant,
    path: Option<String>,
    host: Option<HeaderValue>,
    destination: Option<HeaderValue>,
    user_agent: Option<HeaderValue>,
    request_headers: Option<String>,
    trace_id: Option<String>,
}

impl Line {
    /// Captures the request's fields. Returns `None` if the access log is disabled.
    pub(super) fn begin<B>(service: &Service, request: &Request<B>) -> Option<Line> {
        let log = &service.access_log;
        let headers = request.headers();
        if log.config.disable {
            return None;
        }
        Some(Line {
            started: Instant::now(),
            path: log.show(Field::Path, || request.uri().path().to_owned()),
            host: log.show(Field::Host, || headers.get(header::HOST).cloned()).flatten(),
            destination: match service.target {
                Target::HttpPorts(_) => {
                    log.show(Field::Endpoint, || headers.get(DESTINATION).cloned()).flatten()
                }
                _ => None,
            },
            user_agent: log.show(Field::UserAgent, || headers.get(header::USER_AGENT).cloned()).flatten(),
            request_headers: log.config.request_headers.show(headers),
            trace_id: log.show(Field::TraceId, || Context::trace_id(headers).map(str::to_owned)).flatten(),
        })
    }

    /// Writes the line, unless the log's filters exclude the request.
    pub(super) fn write(
        self,
        service: &Service,
        (method, request_id): (&Method, Option<&HeaderValue>),
        summary: ResponseSummary,
        failed: Option<AgentFailure>,
    ) {
        let log = &service.access_log;
        let status = summary.status.as_u16();
        if !log.wants(status, failed.is_some(), || request_id.map(|id| id.as_bytes())) {
            return;
        }
        let bytes = summary.bytes;
        access_line!(
            log.config.level.as_str(),
            target: "piko::access",
            endpoint = log.show(Field::Endpoint, || service.endpoint.as_str()),
            destination = text(self.destination.as_ref()),
            method = log.show(Field::Method, || method.as_str()),
            host = text(self.host.as_ref()),
            path = self.path,
            request_id = log.show(Field::RequestId, || text(request_id)).flatten(),
            status = log.show(Field::Status, || status),
            trace_id = self.trace_id,
            error = log.show(Field::Error, || failed.map(|failure| failure.row().code)).flatten(),
            bytes_in = bytes.and_then(|bytes| log.show(Field::BytesIn, || bytes.up)),
            bytes_out = bytes.and_then(|bytes| log.show(Field::BytesOut, || bytes.down)),
            duration_ms = log.show(Field::DurationMs, || ms(self.started.elapsed())),
            connect_ms = log.show(Field::ConnectMs, || connect::waited().map(ms)).flatten(),
            first_byte_ms =
                summary.first_byte_at.and_then(|at| log.show(Field::FirstByteMs, || ms(at - self.started))),
            user_agent = text(self.user_agent.as_ref()),
            request_headers = self.request_headers,
            response_headers = summary.response_headers,
            "request"
        );
    }
}

fn text(value: Option<&HeaderValue>) -> Option<&str> {
    value.and_then(|value| value.to_str().ok())
}

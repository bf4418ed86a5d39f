//! One HTTP request from the node, to the service and back.

mod access_log;
mod exchange;
mod plain;
mod trace;
mod upgrade;

use bytes::Bytes;
use h2::server::SendResponse;
use http::{HeaderMap, Request};
use piko_tunnel::stream::receive::Receiver;
use piko_wire::{grpc, headers};

use super::basic_auth;
use crate::client::error::{Failure, NoAnswer, reply};
use crate::client::pool::Pool;
use crate::client::request::Criteria;
use crate::inspect::capture::RecordedRequest;
use crate::service::Service;
use access_log::Line;
use exchange::{AnswerSummary, RequestContext};
pub(crate) use exchange::{CLIENT_GONE, count};
use trace::Spans;

/// Serves one stream. A client that hangs up, or a tunnel that ends, ends the request to the service.
pub(crate) async fn serve(
    request: Request<Receiver>,
    mut respond: SendResponse<Bytes>,
    service: &Service,
    pool: &Pool,
    traced_by_nodes: bool,
) {
    let line = Line::begin(service, &request);
    let counted = service.metrics.begin(service.endpoint.as_str(), request.method());
    let (mut parts, stream) = request.into_parts();
    let mut spans = Spans::begin(service, &mut parts, traced_by_nodes);
    let method = parts.method.clone();
    let grpc = grpc::content_type(&parts.headers).cloned();
    let request_id = parts.headers.get(headers::REQUEST_ID).cloned();
    let stranger = service.login.as_ref().is_some_and(|login| !login.admits(&mut parts.headers));
    // Boxed: each future on its way to the service would have room for it, and copy it.
    let ask = Criteria::parse(parts, stream.is_end_stream()).map(Box::new).map_err(Failure::from);
    let seen = match (&service.inspect, &ask) {
        (Some(ring), Ok(ask)) => RecordedRequest::of(ring, service.endpoint.as_str(), ask),
        _ => None,
    };
    let frame_size = stream.frame_size().clone();
    let going = |way_back| RequestContext { service, way_back, seen: seen.as_ref(), frame_size };
    let ask = ask.and_then(|mut ask| Ok((service.addressing.apply(&mut ask)?, ask)));
    let served = match ask {
        _ if stranger => Ok(basic_auth::ask(&mut respond, &method).into()),
        Err(failure) => Err(failure.into()),
        Ok((way_back, ask)) if ask.upgrade.is_some() => {
            Box::pin(upgrade::serve(ask, stream, &mut respond, going(way_back), pool)).await
        }
        Ok((way_back, ask)) => plain::serve(ask, stream, &mut respond, going(way_back), pool).await,
    };
    let (answer, failed): (AnswerSummary, _) = match served {
        Ok(logged) => {
            let failed = logged.broke_off;
            if let Some(failure) = failed {
                service.complaints.say(failure, &service.endpoint, &service.addr);
            }
            (logged, failed)
        }
        Err(NoAnswer::Failed(failure)) => {
            let failure = Box::pin(pool.look_into(failure)).await;
            service.complaints.say(failure, &service.endpoint, &service.addr);
            let about = (grpc.as_ref(), request_id.as_ref());
            (reply(&mut respond, &method, about, failure).into(), Some(failure))
        }
        Err(NoAnswer::ClientGone) => (CLIENT_GONE.into(), None),
    };
    let status = answer.status;
    if let Some(seen) = seen {
        match failed {
            Some(failure) => seen.failed(status, failure.row().code),
            None if status == CLIENT_GONE => seen.failed(status, "client_gone"),
            // An answer of the service's is known by now: this is for one of ours.
            None => seen.answered(status, &HeaderMap::new()),
        }
    }
    counted.done(status);
    spans.iter_mut().for_each(|spans| spans.finish(status, failed));
    if let Some(line) = line {
        line.write(service, (&method, request_id.as_ref()), answer, failed);
    }
}

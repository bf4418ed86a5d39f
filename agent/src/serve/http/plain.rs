//! A request that asks for no other protocol.

use std::sync::Arc;

use bytes::Bytes;
use h2::server::SendResponse;
use http::StatusCode;
use piko_tunnel::stream::body::RecvBody;
use piko_tunnel::stream::progress::Progress;
use piko_tunnel::stream::receive::Receiver;
use piko_wire::framing::Framing;
use tracing::debug;

use super::exchange::{AnswerSummary, ByteCounts, RequestContext, first_of, pass_on};
use crate::client::body::Body;
use crate::client::error::{Failure, NoAnswer};
use crate::client::pool::Pool;
use crate::client::request::{ClientId, Criteria};
use crate::client::response::{self, Login};
use crate::inspect::capture::{Tap, TappedBody, Way};

/// Asks the service, and passes its answer on.
pub(super) async fn serve(
    ask: Box<Criteria>,
    stream: Receiver,
    respond: &mut SendResponse<Bytes>,
    going: RequestContext<'_>,
    pool: &Pool,
) -> Result<AnswerSummary, NoAnswer> {
    let (method, connection_auth) = (ask.method.clone(), ask.connection_auth);
    let by_balancer = ask.client.as_ref().is_some_and(ClientId::by_balancer);
    let patience = ask.patience(going.service.timeout);
    let stalled = stream.stalled();
    let (body, progress) = upload(stream, ask.framing, going.tap(Way::Up));
    let progress = progress.unwrap_or_default();
    let (response, mut carrier) = first_of(pool, (ask, body), respond, patience, &progress).await?;
    let (mut parts, body) = response.into_parts();
    if parts.status == StatusCode::SWITCHING_PROTOCOLS {
        // Its connection is closed with it.
        return Err(Failure::UnexpectedUpgrade.into());
    }
    match response::connection_login(&parts) {
        // A balancer may give its connection to somebody else now, whose address may be the same: a login that came by
        // one is good for one request, as it is in IIS.
        login if by_balancer && carrier.is_held() && login != Some(Login::Continued) => carrier.close_after(),
        None => {}
        // The login is this client's alone.
        Some(_) if carrier.is_held() => {}
        Some(Login::Continued) if connection_auth => return Err(Failure::ConnectionAuth.into()),
        Some(_) => carrier.close_after(),
    }
    let said = response::settle(&method, &mut parts)?;
    if !said.reusable {
        carrier.close_after();
    }
    if let Some(way_back) = &going.way_back {
        way_back.map(&mut parts.headers);
    }
    let status = parts.status;
    tokio::select! {
        biased;
        passed = pass_on(parts, body, &said, respond, &going, (&method, carrier, pool)) => {
            let counted = |moved: ByteCounts| ByteCounts { up: progress.bytes(), ..moved };
            passed.map(|logged| AnswerSummary { moved: logged.moved.map(counted), ..logged })
        }
        // The service answers, but takes nothing of the upload.
        () = stalled.wait() => {
            debug!(endpoint = %going.service.endpoint, "upload stalled");
            Ok(status.into())
        }
    }
}

/// The request's body, and when it last moved.
fn upload(stream: Receiver, framing: Framing, tap: Option<Box<Tap>>) -> (Body, Option<Arc<Progress>>) {
    if stream.is_end_stream() {
        return (Body::default(), None);
    }
    let length = match framing {
        Framing::Length(length) => Some(length),
        Framing::Absent | Framing::Open => None,
    };
    let body = RecvBody::new(stream, length);
    let progress = body.progress();
    (Body::streaming(TappedBody { inner: body, tap }), Some(progress))
}

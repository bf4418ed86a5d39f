//! The move of a transfer to a stream on a bulk lane, its carrier.
//!
//! ```text
//!  bulk lane:  PATCH /piko/v1/carrier/CONNECTION/STREAM/down ─► 200 ─ DATA … DATA ─ end
//!  tunnel:     … DATA ─ DATA ─ trailer x-piko-moved ──────────────────┘
//! ```
//! The receiver always knows of the carrier before the sender does.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use h2::client::SendRequest;
use h2::server::SendResponse;
use h2::{Reason, RecvStream};
use http::{Method, Request, Response};
use parking_lot::Mutex;
use piko_wire::LISTENER;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::flow::transfer::{Carrier, Direction, Key, Transfer};
use crate::flow::windows::{Registered, Windows};
use crate::limits::HANDSHAKE_TIMEOUT;

const PATH: &str = "/piko/v1/carrier/";

/// The connections whose transfers may move to each other, by ID. They are those of one agent, or of one peer port.
#[derive(Clone, Default)]
pub struct Siblings(Arc<Mutex<HashMap<[u8; 16], Weak<Windows>>>>);

impl Siblings {
    pub(super) fn add(&self, windows: &Arc<Windows>) {
        let mut all = self.0.lock();
        all.retain(|_, other| other.strong_count() > 0);
        if let Some(id) = windows.id.get() {
            all.insert(*id, Arc::downgrade(windows));
        }
    }
}

pub(super) fn write_id(id: [u8; 16]) -> String {
    format!("{:x}", u128::from_be_bytes(id))
}

pub(super) fn read_id(hex: &str) -> Option<[u8; 16]> {
    u128::from_str_radix(hex, 16).ok().map(u128::to_be_bytes)
}

/// Opens a carrier for `transfer` on a bulk lane, at the node's end. If it returns `None`, the transfer stays where it
/// is.
pub(super) async fn open(
    transfer: &Transfer,
    mut lane: SendRequest<Bytes>,
    windows: Arc<Windows>,
) -> Option<()> {
    let Key { connection, stream, direction } = transfer.key;
    let suffix = match direction {
        Direction::Send => "up",
        Direction::Receive => "down",
    };
    let path = format!("{PATH}{}/{stream}/{suffix}", write_id(connection));
    let request = Request::patch(path).body(()).ok()?;
    if direction == Direction::Send {
        let (response, carrier) = lane.send_request(request, false).ok()?;
        timeout(HANDSHAKE_TIMEOUT, response).await.ok()?.ok()?;
        return transfer.offer(Carrier::Send(carrier, windows)).then_some(());
    }

    let mut receiver = expect(transfer)?;
    let response = lane.send_request(request, true).ok()?.0;
    // This wait has no timeout, because the agent may already have switched.
    let response = tokio::select! {
        response = response => response.ok()?,
        () = receiver.closed() => return None,
    };
    receiver.send(register(&windows, response.into_body())).ok()
}

/// Returns whether a stream is a carrier. A client cannot open one, because its requests always name a listener.
pub(super) fn is_requested(request: &Request<RecvStream>) -> bool {
    request.method() == Method::PATCH
        && request.uri().path().starts_with(PATH)
        && !request.headers().contains_key(LISTENER)
}

/// Attaches a carrier to its transfer at the agent's end, or refuses the stream.
pub(super) fn accept(
    request: Request<RecvStream>,
    mut respond: SendResponse<Bytes>,
    windows: &Arc<Windows>,
    siblings: Option<&Siblings>,
) {
    if attach(request, &mut respond, windows, siblings).is_none() {
        respond.send_reset(Reason::REFUSED_STREAM);
    }
}

/// Returns `None` if the carrier names no transfer, or that cannot take it.
fn attach(
    request: Request<RecvStream>,
    respond: &mut SendResponse<Bytes>,
    windows: &Arc<Windows>,
    siblings: Option<&Siblings>,
) -> Option<()> {
    let mut parts = request.uri().path().strip_prefix(PATH)?.split('/');
    let connection = read_id(parts.next()?)?;
    let stream = parts.next()?.parse().ok()?;
    let direction = if parts.next()? == "down" { Direction::Send } else { Direction::Receive };
    let origin = siblings?.0.lock().get(&connection)?.upgrade()?;
    let transfer = origin.find_transfer(Key { connection, stream, direction })?;

    if direction == Direction::Send {
        let carrier = respond.send_response(Response::new(()), false).ok()?;
        return transfer.offer(Carrier::Send(carrier, windows.clone())).then_some(());
    }
    expect(&transfer)?.send(register(windows, request.into_body())).ok()?;
    respond.send_response(Response::new(()), true).ok().map(drop)
}

/// Prepares a transfer's receiver for a carrier, and returns the channel on which to deliver that.
fn expect(transfer: &Transfer) -> Option<oneshot::Sender<Registered>> {
    let (sender, receiver) = oneshot::channel();
    transfer.offer(Carrier::Receive(receiver)).then_some(sender)
}

fn register(windows: &Arc<Windows>, carrier: RecvStream) -> Registered {
    let carrier = windows.register(carrier, 0);
    // The carrier is not read until the first stream has been, whose own timeout applies meanwhile.
    carrier.slot.extend_timeout();
    carrier
}

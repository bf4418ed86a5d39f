//! `piko forward proxy`: SOCKS5 and HTTP on one port. The first byte tells them apart.
//!
//! Start with [`Proxy::serve`], which hands a client to `socks.rs` or `http.rs`. Both choose the endpoint and dial
//! through `session.rs`. `message.rs` and `target.rs` edit plain HTTP messages on their way.

#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz;
mod http;
mod message;
mod session;
mod socks;
mod target;

use std::sync::Arc;

use bytes::Bytes;
use piko_service::io::abort::AbortOnDrop;
use piko_tunnel::io::rewind;
use piko_wire::EndpointKey;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;
use tracing::{debug, warn};

use super::dialer::Dialer;
use session::{Access, HANDSHAKE_TIMEOUT};

/// The first byte of SOCKS4, which some clients try by default.
const SOCKS4: u8 = 4;

pub(super) struct Proxy(Access);

impl Proxy {
    /// Creates a proxy. `is_local` is whether only programs on this machine can connect.
    pub(super) fn new(dialer: Arc<Dialer>, endpoint: Option<EndpointKey>, is_local: bool) -> Proxy {
        Proxy(Access { dialer, endpoint, is_local })
    }

    pub(super) async fn serve(self: Arc<Self>, mut client: AbortOnDrop) {
        let Ok(Ok(first)) = timeout(HANDSHAKE_TIMEOUT, client.read_u8()).await else {
            let _ = client.shutdown().await;
            return;
        };
        let ended = match first {
            crate::socks::VERSION => socks::serve(client, &self.0).await,
            SOCKS4 => return warn!("a client tried SOCKS4; configure it with socks5h://"),
            _ => http::serve(rewind(Bytes::copy_from_slice(&[first]), Box::new(client)), &self.0).await,
        };
        debug!(?ended, "connection ended");
    }
}

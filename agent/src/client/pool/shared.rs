//! Requests to a service that speaks HTTP/2: all of a thread share one connection.

use super::Pool;
use super::connection::{ServiceResponse, multiplexed};
use crate::client::body::Body;
use crate::client::connect::ServiceConnection;
use crate::client::error::NoResponse;
use crate::client::h1::ExchangeError;
use crate::client::h2::{self, SharedConnection};
use crate::client::request::ServiceRequest;
use crate::threads;

/// Maximum attempts for a request that an HTTP/2 service refuses without processing it. NGINX sends GOAWAY after 1,000
/// requests on a connection, and a burst may exhaust the next connection too.
const MAX_ATTEMPTS: usize = 3;

impl Pool {
    /// Sends a request on the shared HTTP/2 connection, and retries on another one when that is safe.
    pub(super) async fn multiplexed(
        &self,
        mut connection: SharedConnection,
        mut head: Box<ServiceRequest>,
        mut body: Body,
    ) -> Result<ServiceResponse, NoResponse> {
        let mut attempts = 0;
        loop {
            attempts += 1;
            let retry_head = head.clone();
            let request = head.http2(&self.scheme, &self.authority, body);
            let result = connection.exchange(request).await;
            if matches!(result, Err(ExchangeError::Http1Required(_))) {
                // The service would reject later HTTP/2 requests too.
                self.connector.require_http1();
                self.multiplexed.iter().for_each(h2::Slot::clear);
            }
            body = match result {
                Ok(result) => return Ok(multiplexed(result)),
                Err(ExchangeError::Refused(body)) if attempts < MAX_ATTEMPTS => body,
                Err(ExchangeError::Http1Required(Some(body))) => {
                    return self.send_on_new(retry_head.http1(&self.authority, body)).await;
                }
                Err(ExchangeError::ClosedEarly) if attempts == 1 && retry_head.is_retryable() => {
                    Body::default()
                }
                Err(error) => return Err(error.into()),
            };
            head = retry_head;
            connection = match self.slot().live() {
                Some(connection) => connection,
                None => match self.connector.connect().await? {
                    ServiceConnection { io, http2: true } => self.slot().start(io).await?,
                    // The service negotiated HTTP/1.1 this time.
                    ServiceConnection { io, http2: false } => {
                        return self.send_first(io, head.http1(&self.authority, body)).await;
                    }
                },
            };
        }
    }

    /// The calling thread's HTTP/2 connection slot.
    pub(super) fn slot(&self) -> &h2::Slot {
        threads::own(&self.multiplexed)
    }
}

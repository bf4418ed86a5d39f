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

/// Most tries of a request that a service refuses unseen. NGINX does so after each thousand on a connection, and a crowd
/// may fill the next one, too.
const MAX_ATTEMPTS: usize = 3;

impl Pool {
    /// On the shared connection; again on another one, where that does nothing twice.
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
                // It would say so again.
                self.connector.require_http1();
                self.multiplexed.iter().for_each(h2::Slot::clear);
            }
            body = match result {
                Ok(result) => return Ok(multiplexed(result)),
                Err(ExchangeError::Refused(body)) if attempts < MAX_ATTEMPTS => body,
                Err(ExchangeError::Http1Required(Some(body))) => {
                    return self.send_on_new(retry_head.http1(&self.authority, body)).await;
                }
                Err(ExchangeError::ClosedEarly) if attempts == 1 && retry_head.is_retryable() => Body::default(),
                Err(error) => return Err(error.into()),
            };
            head = retry_head;
            connection = match self.slot().live() {
                Some(connection) => connection,
                None => match self.connector.connect().await? {
                    ServiceConnection { io, http2: true } => self.slot().start(io).await?,
                    // It speaks HTTP/1.1 from one connection to the next.
                    ServiceConnection { io, http2: false } => {
                        return self.send_first(io, head.http1(&self.authority, body)).await;
                    }
                },
            };
        }
    }

    /// The calling thread's connection to a service that speaks HTTP/2.
    pub(super) fn slot(&self) -> &h2::Slot {
        threads::own(&self.multiplexed)
    }
}

//! Requests to a service that speaks HTTP/2: all of a thread share one connection.

use super::Pool;
use super::connection::{ServiceAnswer, multiplexed};
use crate::client::body::Body;
use crate::client::connect::ServiceConnection;
use crate::client::error::NoAnswer;
use crate::client::h1::ExchangeError;
use crate::client::h2::{self, SharedConnection};
use crate::client::request::Criteria;
use crate::threads;

/// Most tries of a request that a service refuses unseen. NGINX does so after each thousand on a connection, and a crowd
/// may fill the next one, too.
const MAX_TRIES: usize = 3;

impl Pool {
    /// On the shared connection; again on another one, where that does nothing twice.
    pub(super) async fn multiplexed(
        &self,
        mut connection: SharedConnection,
        mut ask: Box<Criteria>,
        mut body: Body,
    ) -> Result<ServiceAnswer, NoAnswer> {
        let mut tries = 0;
        loop {
            tries += 1;
            let spare = ask.clone();
            let request = ask.http2(&self.scheme, &self.authority, body);
            let answered = connection.exchange(request).await;
            if matches!(answered, Err(ExchangeError::Http1Required(_))) {
                // It would say so again.
                self.connector.require_http1();
                self.multiplexed.iter().for_each(h2::Slot::leave);
            }
            body = match answered {
                Ok(answered) => return Ok(multiplexed(answered)),
                Err(ExchangeError::Refused(body)) if tries < MAX_TRIES => body,
                Err(ExchangeError::Http1Required(Some(body))) => {
                    return self.on_new_link(spare.http1(&self.authority, body)).await;
                }
                Err(ExchangeError::Silent) if tries == 1 && spare.repeatable() => Body::default(),
                Err(broken) => return Err(broken.into()),
            };
            ask = spare;
            connection = match self.slot().live() {
                Some(connection) => connection,
                None => match self.connector.connect().await? {
                    ServiceConnection { io, http2: true } => self.slot().start(io).await?,
                    // It speaks HTTP/1.1 from one connection to the next.
                    ServiceConnection { io, http2: false } => {
                        return self.on_first_link(io, ask.http1(&self.authority, body)).await;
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

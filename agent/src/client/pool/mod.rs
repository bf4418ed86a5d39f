//! The connections to one service: idle ones, new ones, and which request goes on which.
//!
//! | What happened | Then |
//! |---|---|
//! | an idle connection was closed before anything of the request was written | the next connection, any method |
//! | an idle connection closed before a byte of an answer | a new connection, if the request is repeatable |
//! | a service that speaks HTTP/2 refuses a request unseen | another connection, any method, if the body is still kept |
//! | it wants the request by HTTP/1.1 | a new connection, any method, if the body is still kept; all others, too, from then on |
//! | a new connection fails, or an answer has begun | the failure is answered |
//!
//! A request that logs in its connection, and all that follow it on its client's, go on one that serves nobody else
//! (`seats.rs`). That takes a node that tells clients' connections apart. Otherwise such a request gets a connection of
//! its own, closed afterwards.

mod connection;
mod idle;
mod idle_list;
pub(crate) mod pinned;
mod probe;
mod shared;

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests;

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use http::uri::{Authority, Scheme};
use http::{Request, Response};
use hyper::body::Incoming;
use piko_tunnel::boxed::boxed;
use piko_tunnel::io::BoxIo;

use super::body::Body;
use super::connect::{Connector, ServiceConnection};
use super::error::{Failure, NoAnswer};
use super::h1::{ExchangeError, Link};
use super::h2;
use super::request::Criteria;
use super::sniff::Hello;
use crate::limits::{IDLE_MARGIN, LOGGED_IN_IDLE};
use connection::http1;
pub(crate) use connection::{AnswerBody, Carrier, ServiceAnswer};
use idle_list::Shelves;
use pinned::{Hold, Seats};

/// The connections to one service.
pub(crate) struct Pool {
    scheme: Scheme,
    authority: Authority,
    connector: Connector,
    /// How long a connection stays idle, and how many do.
    idle_for: Option<Duration>,
    max_idle: usize,
    idle: Shelves<Box<Link>>,
    seats: Seats<Link>,
    /// See `idle.rs`.
    keeps_idle: AtomicBool,
    /// The service has sent more header fields in one response than is usual.
    many_fields: AtomicBool,
    /// To a service that speaks HTTP/2, by thread: the connection that carries all its requests.
    multiplexed: Box<[h2::Slot]>,
    hello: Hello,
}

impl Pool {
    /// `threads`: as many as its requests come from.
    pub(crate) fn new(
        (scheme, authority): (Scheme, Authority),
        connector: Connector,
        (idle_for, max_idle): (Option<Duration>, usize),
        threads: usize,
    ) -> Pool {
        Pool {
            scheme,
            authority,
            connector,
            idle_for,
            max_idle,
            idle: Shelves::new(threads, max_idle),
            seats: Seats::default(),
            keeps_idle: AtomicBool::new(false),
            many_fields: AtomicBool::new(false),
            multiplexed: (0..threads.max(1)).map(|_| h2::Slot::default()).collect(),
            hello: Hello::default(),
        }
    }

    /// Asks the service. What is rare, or dials, is boxed: a future is moved some times before it runs, and this one
    /// would have the size of the largest way.
    pub(crate) async fn ask(&self, ask: Box<Criteria>, body: Body) -> Result<ServiceAnswer, NoAnswer> {
        let login = ask.connection_auth && !self.connector.prior_knowledge;
        if let Some(client) = &ask.client
            && let Some((hold, link)) = self.seats.take(client, login).await
        {
            return Box::pin(self.on_held_link(hold, link, ask, body)).await;
        }
        if ask.upgrade.is_some() || login {
            let request = ask.http1(&self.authority, body);
            let (response, mut carrier) = Box::pin(self.on_new_link(request)).await?;
            carrier.close_after();
            return Ok((response, carrier));
        }
        if let Some(connection) = self.slot().live() {
            return boxed(|| self.multiplexed(connection, ask, body)).await;
        }
        match self.idle.take() {
            Some(link) if self.is_doubtful(&ask) => boxed(|| self.on_doubtful_link(link, ask, body)).await,
            Some(link) => self.on_idle_link(link, ask, body).await,
            None => Box::pin(self.on_no_link(ask, body)).await,
        }
    }

    async fn on_no_link(&self, ask: Box<Criteria>, body: Body) -> Result<ServiceAnswer, NoAnswer> {
        let ServiceConnection { io, http2 } = self.connector.connect().await?;
        if http2 {
            let connection = self.slot().start(io).await?;
            return self.multiplexed(connection, ask, body).await;
        }
        self.on_first_link(io, ask.http1(&self.authority, body)).await
    }

    async fn on_idle_link(
        &self,
        mut link: Box<Link>,
        ask: Box<Criteria>,
        body: Body,
    ) -> Result<ServiceAnswer, NoAnswer> {
        let spare = ask.repeatable().then(|| ask.clone());
        let mut request = ask.http1(&self.authority, body);
        loop {
            match (self.exchange(link, request).await, &spare) {
                (Ok(answered), _) => {
                    self.note_idle(true);
                    return Ok(http1(answered));
                }
                (Err(ExchangeError::Unsent(unsent)), _) => request = *unsent,
                (Err(ExchangeError::Silent), Some(spare)) => {
                    self.note_idle(false);
                    return Box::pin(self.on_new_link(self.repeat(spare))).await;
                }
                (Err(broken), _) => {
                    self.note_idle(false);
                    return Err(broken.into());
                }
            }
            self.note_idle(false);
            link = match spare.as_ref().and_then(|_| self.idle.take()) {
                Some(link) => link,
                None => return Box::pin(self.on_new_link(request)).await,
            };
        }
    }

    /// On the connection that serves this client alone: the one it has, or a new one.
    async fn on_held_link(
        &self,
        hold: Hold<Link>,
        link: Option<Box<Link>>,
        ask: Box<Criteria>,
        body: Body,
    ) -> Result<ServiceAnswer, NoAnswer> {
        let upgrade = ask.upgrade.is_some();
        let spare = ask.repeatable().then(|| ask.clone());
        let request = ask.http1(&self.authority, body);
        let answered = match link {
            None => Err(request),
            Some(link) => match (self.exchange(link, request).await, spare) {
                (Ok(answered), _) => Ok(answered),
                (Err(ExchangeError::Unsent(unsent)), _) => Err(*unsent),
                (Err(ExchangeError::Silent), Some(spare)) => Err(self.repeat(&spare)),
                (Err(broken), _) => return Err(broken.into()),
            },
        };
        let (response, mut link) = match answered {
            Ok(answered) => answered,
            // A new one is not logged in: the service asks for that.
            Err(again) => {
                let link = self.open(self.connector.connect_http1().await?.io).await?;
                self.exchange(link, again).await?
            }
        };
        link.hold = Some(hold);
        link.single_use |= upgrade;
        Ok(http1((response, link)))
    }

    async fn on_new_link(&self, request: Request<Body>) -> Result<ServiceAnswer, NoAnswer> {
        let ServiceConnection { io, .. } = self.connector.connect_http1().await?;
        self.on_first_link(io, request).await
    }

    async fn on_first_link(&self, io: BoxIo, request: Request<Body>) -> Result<ServiceAnswer, NoAnswer> {
        Ok(http1(self.exchange(self.open(io).await?, request).await?))
    }

    async fn open(&self, io: BoxIo) -> Result<Box<Link>, Failure> {
        Link::open(io, self.many_fields.load(Relaxed)).await
    }

    /// Sends a request and waits for the head of its answer. A service that sends more fields than usual gets
    /// connections for them from then on.
    async fn exchange(
        &self,
        link: Box<Link>,
        request: Request<Body>,
    ) -> Result<(Response<Incoming>, Box<Link>), ExchangeError> {
        let answered = link.exchange(request).await?;
        if answered.1.many_fields && !self.many_fields.swap(true, Relaxed) {
            // Those that are idle were made for fewer.
            self.idle.clear();
        }
        Ok(answered)
    }

    /// A request without a body, to be sent a second time.
    fn repeat(&self, spare: &Criteria) -> Request<Body> {
        spare.clone().http1(&self.authority, Body::default())
    }

    /// Takes a connection back, if it may serve another request.
    pub(crate) fn put(&self, mut link: Box<Link>) {
        // At most half: a service may announce a second or less.
        let announced = link.announced.map(|time| time.saturating_sub(IDLE_MARGIN.min(time / 2)));
        if let Some(hold) = link.hold.take() {
            if link.is_idle() {
                let idle_for = announced.map_or(LOGGED_IN_IDLE, |theirs| theirs.min(LOGGED_IN_IDLE));
                self.seats.put(hold, link, idle_for, self.max_idle);
            }
            return;
        }
        let keep = match (self.idle_for, announced) {
            (Some(ours), Some(theirs)) => Some(ours.min(theirs)),
            (ours, theirs) => ours.or(theirs),
        };
        // It was opened before the service was known to send so many fields.
        let too_small = self.many_fields.load(Relaxed) && !link.many_fields;
        if !link.is_idle() || too_small || keep.is_some_and(|keep| keep.is_zero()) {
            return;
        }
        self.idle.put(link, keep);
    }

    /// Closes idle connections when their time has come. Never ends.
    pub(crate) async fn tidy(&self) {
        tokio::join!(self.idle.tidy(), self.seats.tidy());
    }
}

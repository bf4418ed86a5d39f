//! The peer port and peer links. A node treats another node like one more agent.
//!
//! A node keeps one link to every active node. A link is the same h2 session as a tunnel, dialed to the peer port, and
//! encrypted and authenticated with the cluster secret. A request that crosses it is not routed again, except on an
//! explicit detour, or once if its agent has just left and its body cannot be replayed.
//!
//! - Outbound, `dial` keeps the links, which `connect` opens and `lanes` adds connections to.
//! - Inbound, start with `serve`, which accepts links and sorts their streams. `relay` runs the retry loop for a
//!   client's request, `last_hop` applies the listener's policy, `attempt` waits for the response, and `pump` copies
//!   the bodies.
//! - [`query`] carries the nodes' own requests: [`sync`], [`roster`], [`readiness`], [`refresh`] and [`goodbye`]. Where
//!   a link is broken, they take a [`detour`].

mod attempt;
mod connect;
pub(crate) mod detour;
mod dial;
pub(crate) mod goodbye;
mod lanes;
mod last_hop;
mod pump;
pub(crate) mod query;
pub(crate) mod readiness;
pub(crate) mod refresh;
mod relay;
pub(crate) mod rendezvous;
pub(crate) mod roster;
mod serve;
pub(crate) mod sync;
mod trust;
mod worker_balance;

pub(crate) use connect::{Connector, Dial, dial_tcp};
pub(crate) use dial::Dialer;
pub(crate) use last_hop::LastHop;
pub(crate) use serve::{PeerParts, PeerPort};
pub(crate) use trust::PeerCas;

//! Events: what happened to endpoints, agents, tokens and certificates.
//!
//! Exactly one node publishes each event. It appends the event to its `log`, which the admin API reads across the
//! cluster, and queues it for its `webhooks`. `endpoints` decides which node publishes an endpoint's transitions,
//! and `handover` moves undelivered events to another node at shutdown. `spool` keeps the rest for the next start.

mod agent;
mod cursor;
mod debounce;
mod delivery;
mod endpoints;
mod handover;
mod log;
mod publisher;
mod record;
mod spool;
mod webhooks;

pub(crate) use agent::{AgentEvent, AgentIdentity, TunnelUsage};
pub(crate) use cursor::Cursor;
pub(crate) use endpoints::EndpointWatcher;
pub(crate) use handover::Handover;
pub(crate) use log::{CAPACITY, LOCAL_PATH, Page, Selection};
pub(crate) use publisher::Events;
pub(crate) use record::{BLOCK_LIFTED, CONFIG_CHANGED, Event, Record};
pub(crate) use spool::Spool;
pub(crate) use webhooks::PreparedWebhooks;

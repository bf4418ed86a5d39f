//! Tunnels to the nodes: sessions, lanes, incoming streams, and the plan that decides which tunnels to keep.

pub(crate) mod accept;
pub(crate) mod announce;
pub(crate) mod control;
pub(crate) mod lanes;
pub(crate) mod notice;
pub(crate) mod plan;
mod rate;
pub(crate) mod register;
pub(crate) mod registrations;
pub(crate) mod renewal;
pub(crate) mod resume;
pub(crate) mod services;
pub(crate) mod session;

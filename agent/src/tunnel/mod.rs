//! Tunnels to the nodes: sessions, lanes, incoming streams, and the plan that decides which tunnels to keep.
//!
//! Start with `session.rs`, which opens, serves and closes one tunnel. docs/internals/protocol.md describes its
//! messages.
//!
//! | File | Contents |
//! |---|---|
//! | `register.rs` | the registration of a new tunnel's listeners |
//! | `control.rs` | the loop on the control stream after that |
//! | `registrations.rs`, `announce.rs` | the node's decisions on the listeners, and their log lines |
//! | `renewal.rs` | the renewal of the token |
//! | `accept.rs`, `services.rs` | the dispatch of each stream to its service |
//! | `lanes.rs`, `rate.rs` | extra connections under load |
//! | `resume.rs` | a new connection for a suspended tunnel or lane |
//! | `notice.rs`, `plan/` | what tunnels report to the supervisor, and how it decides what to do |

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

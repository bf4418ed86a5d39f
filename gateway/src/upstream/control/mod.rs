//! The node's side of a tunnel's control stream, on which the agent manages its listeners.
//!
//! Start with `event_loop.rs`, which passes each message to `listeners.rs`.
//!
//! - A `listen` is decided by `checks.rs`, and `advertise.rs` finds the addresses for the reply. `dry_run.rs` does the
//!   same without registering anything.
//! - `warnings.rs` goes on to check a registered listener, and compares it with those that `siblings.rs` finds.
//! - `token_renewal.rs` handles `renew`, and `handover.rs` handles `leaving`.
//! - `rate_limit.rs` and `health_debounce.rs` bound the gossip that an agent can cause.

mod advertise;
mod checks;
mod dry_run;
pub(super) mod event_loop;
mod handover;
mod health_debounce;
mod listeners;
mod rate_limit;
pub(crate) mod siblings;
mod token_renewal;
mod warnings;

pub(crate) use listeners::Listeners;

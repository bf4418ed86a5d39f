//! The node's open tunnels.
//!
//! `table.rs` lists them, and drains one or all. It keeps a record (`record.rs`) for each tunnel with its lanes.
//! `memory_budget.rs` bounds what suspended tunnels buffer, and `replaced.rs` acts on the tunnels that an agent reports
//! as lost or suspended.

mod memory_budget;
mod record;
pub(crate) mod replaced;
mod table;

pub(crate) use record::{Connection, Resumption, Tunnel};
pub(crate) use replaced::Reporter;
pub(crate) use table::Tunnels;

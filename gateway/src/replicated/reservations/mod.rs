//! Claims of endpoints to custom domains and public ports, from the configuration and from agents on any node.

mod binder;
mod claim;
mod claimants;
mod replicate;
mod request;
mod saved;
mod state;
mod store;
mod table;
#[cfg(test)]
mod tests;

pub(crate) use binder::{PortBinder, PortErrors};
pub(crate) use claim::Record;
pub(crate) use request::{Permissions, Refusal, ReservationRequest};
pub(crate) use saved::SavedClaims;
pub(crate) use store::{Lease, PlannedClaims, Reservations};
pub(crate) use table::ReservationTable;

//! Claims of endpoints to custom domains and public ports, from the configuration and from agents on any node.

mod binder;
mod claim;
mod replicate;
mod request;
mod store;
mod table;
#[cfg(test)]
mod tests;

pub(crate) use binder::{PortBinder, PortErrors};
pub(crate) use claim::{PublicPort, Record, Resource};
pub(crate) use request::{Permissions, Refusal, ReservationRequest};
pub(crate) use store::{Lease, PlannedClaims, Reservations};
pub(crate) use table::ReservationTable;

//! The ownership of domains, hosts and public ports. The file, the dynamic document and agents all claim them through
//! [`Owners::conflict`].

mod conflict;
mod owners;
mod resource;

pub(crate) use conflict::{Conflict, Name};
pub(crate) use owners::{FormerOwners, Owner, Owners, Source};
pub(crate) use resource::{PublicPort, Resource, parent_domains};

//! The ownership of domains, hosts and public ports. The file, the dynamic document and agents all claim them through
//! [`Owners::conflict`].
//!
//! Start with `owners`, the table of who has which name. `conflict` decides whether a new claim fits into that table,
//! and `resource` defines what can be claimed. `claims` selects the listeners that may serve a claimed name, and
//! `patterns` keeps an agent's claim from bypassing an endpoint's settings.

mod claims;
mod conflict;
mod owners;
mod patterns;
mod resource;

pub(crate) use claims::{ClaimSet, ClaimedName, Coverage, EndpointClaims, NodeClaims, RemoteClaims};
pub(crate) use conflict::{Conflict, Name};
pub(crate) use owners::{FormerOwners, Owner, Owners, Source};
pub(crate) use patterns::EndpointPatterns;
pub(crate) use resource::{PublicPort, Resource, ResourceKind, parent_domains};

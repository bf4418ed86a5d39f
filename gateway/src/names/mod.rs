//! The ownership of domains, hosts and public ports. The file, the dynamic document and agents all claim them through
//! [`Owners::conflict`].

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

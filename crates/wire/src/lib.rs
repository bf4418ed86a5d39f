//! Wire types and rules shared by nodes and agents.
//!
//! - [`EndpointId`], [`TenantId`], [`NodeId`] and [`Protocol`], and the routing keys built from them.
//! - [`DestinationAddr`] and [`DestinationList`]: the addresses that clients name, and those that are allowed.
//! - [`headers`]: hop-by-hop rules and the private `x-piko-*` headers.
//! - [`header_alias`]: the spellings of a header name that a service cannot tell apart.
//! - [`header_kind`]: the classification of header names that the hop-by-hop rules use.
//! - [`header_log`]: the edits of a request's headers, their authors, and what each recipient gets.
//! - [`framing`]: request body framing and upgrade validation.
//! - [`http1`]: decoders for HTTP/1 header sections and bodies.
//! - [`failure`]: the errors that an agent reports in place of a service's response.
//! - [`grpc`]: gRPC detection, deadlines and error responses.
//! - [`ntlm`]: detection of connection-based authentication.
//! - [`password`]: a password that travels between nodes only for a listener that checks it.
//! - [`path`]: path matching for routes.
//! - [`rewrite`]: URLs and cookies in response headers.
//!
//! Names are validated when parsed, so a value of these types is always valid. This crate does no I/O and needs no
//! runtime.

mod destination;
mod endpoint;
pub mod failure;
pub mod framing;
pub mod grpc;
pub mod header_alias;
pub mod header_kind;
pub mod header_log;
pub mod headers;
pub mod http1;
mod key;
mod node;
pub mod ntlm;
pub mod password;
pub mod path;
mod protocol;
pub mod rewrite;
mod route;
#[cfg(test)]
mod test_headers;
mod text;

pub use destination::{DestinationAddr, DestinationHost, DestinationList, InvalidDestination, MAX_LABEL};
pub use endpoint::{EndpointId, InvalidEndpoint, MAX_ENDPOINT_LEN, endpoint_of_host};
pub use key::{EndpointKey, InvalidTenant, LISTENER, RouteKey, TENANT_ID, TenantId};
pub use node::{InvalidNode, NodeId};
pub use protocol::Protocol;
pub use route::RouteId;

//! The agent, its services, and the Rust library.

mod cli;
pub(crate) mod destinations;
mod discovery;
mod discovery_isolation;
mod egress_proxy;
mod forward_proxy;
mod in_process;
mod inspect;
pub(crate) mod library;
mod library_services;
mod reload;
mod served_secrets;
mod service_connect;
mod services;
mod small_frames;
pub(crate) mod warnings;

//! An authenticated agent, and what it may do.
//!
//! Start with `identity.rs`, whose `Agent` holds the other parts: the authorization (`grant.rs`), the secret name of
//! its tunnel (`bundle.rs`) and its byte counts (`traffic.rs`). `on_listen.rs` asks the plugins whether it may open a
//! listener.

mod bundle;
mod grant;
mod identity;
mod on_listen;
mod traffic;

pub(crate) use bundle::BundleName;
pub(crate) use grant::Grant;
pub(crate) use identity::Agent;
pub(crate) use on_listen::{Listen, on_listen};

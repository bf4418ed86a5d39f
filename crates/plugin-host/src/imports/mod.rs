//! The host's implementations of the interfaces that plugins import.
//!
//! Each is a trait that `contract::bindings` generates, implemented for the call's `State`. Start with `http`, which
//! reads and edits the request and the response. `body`, `fetch`, `kv` and `crypto` are named after their interfaces,
//! and `node` has the small ones. `aead`, `private_key` and `public_key` serve `crypto`. `v1` maps contract 0.1 onto
//! the interfaces of 0.2.
//!
//! To add a function, declare it in `wit/0.2/plugin.wit`, implement it here, and wrap it in each `plugins/sdk-*`. If it
//! is async, list it in `contract/bindings.rs`. A new interface also goes into `world imports`, and into `IMPORTS` in
//! `load/component.rs`, without which a plugin that imports it is refused.

mod aead;
mod body;
mod crypto;
mod fetch;
mod http;
mod kv;
mod node;
mod private_key;
mod public_key;
mod v1;

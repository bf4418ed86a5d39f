//! The SDK for writing Piko plugins in Rust, for contract `piko:plugin@0.2.0`.
//!
//! Implement [`Plugin`] with the hooks that you need, and mark the block with [`#[plugin]`](plugin):
//!
//! ```
//! use piko_plugin_sdk::{Config, Plugin, Request, Response, Result, Verdict, fetch, mock, plugin};
//!
//! struct Auth;
//!
//! #[plugin]
//! impl Plugin for Auth {
//!     fn new(_: &Config) -> Result<Self> {
//!         Ok(Auth)
//!     }
//!
//!     fn on_request(&self, request: &Request) -> Result<Verdict> {
//!         let user = request.header("x-user").unwrap_or_default();
//!         let response = fetch::get("auth", "/check").query("user", &user).send()?;
//!         Ok(if response.is_success() { Verdict::Next } else { Response::text(403, "denied\n").into() })
//!     }
//! }
//!
//! mock::backend("auth", |_| Ok(Response::new(403)));
//! assert_eq!(Auth.on_request(&Request::get("/")).unwrap().status(), Some(403));
//! ```
//!
//! Build for `wasm32-wasip2`, where the standard library's clocks, random numbers and `println!` work, or for
//! `wasm32-unknown-unknown`. On other targets, such as under `cargo test`, the `mock` module replaces the node.
//! The contract documents every limit. It is `wit/0.2/plugin.wit` in Piko's repository.

pub mod body;
pub mod config;
pub mod crypto;
mod error;
pub mod fetch;
mod hooks;
mod host;
mod request;
mod response;
mod store;

#[cfg(target_arch = "wasm32")]
#[doc(hidden)]
pub mod export;
#[cfg(not(target_arch = "wasm32"))]
pub mod mock;

#[doc(hidden)]
pub mod bindings {
    wit_bindgen::generate!({
        path: "wit",
        world: "full-plugin",
        pub_export_macro: true,
        default_bindings_module: "piko_plugin_sdk::bindings",
        additional_derives: [PartialEq, Eq],
    });
}

// The rest of the SDK calls the node through `sys`. Outside WebAssembly, mocks with the same signatures stand in.
#[cfg(target_arch = "wasm32")]
use bindings::piko::plugin as sys;
#[cfg(not(target_arch = "wasm32"))]
use mock::sys;

pub use bindings::exports::piko::plugin::authenticate_hook::Authentication;
pub use bindings::exports::piko::plugin::complete_hook::Completion;
pub use bindings::exports::piko::plugin::lifecycle::HookSet as Hooks;
pub use bindings::exports::piko::plugin::listen_hook::Listener;
pub use bindings::piko::plugin::types::{
    Admission, Certificate, EditError as EditErrorKind, Protocol, Response, ResponseVerdict, Verdict,
};
pub use body::Chunk;
pub use config::Config;
pub use error::{EditError, Error, Result};
pub use hooks::Plugin;
pub use host::{clock, files, log, metrics, random, router, secrets};
pub use piko_plugin_macros::plugin;
pub use request::Request;
pub use response::ResponseHead;
pub use serde_json::{self, Value, json};
pub use store::{cache, counters, kv};

/// Keeps the plugin from being reported as dead code. It exports nothing, because only WebAssembly builds are
/// components.
#[cfg(not(target_arch = "wasm32"))]
#[doc(hidden)]
#[macro_export]
macro_rules! __export {
    ($plugin:ty) => {
        const _: fn(&$crate::Config) -> $crate::Result<$plugin> = <$plugin as $crate::Plugin>::new;
    };
}

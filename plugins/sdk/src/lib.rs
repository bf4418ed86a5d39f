//! The SDK for writing Piko plugins in Rust, for contract `piko:plugin@0.1.0`.
//!
//! ```
//! use piko_plugin::{Plugin, Request, Verdict, plugin, respond};
//!
//! struct Teapot { path: String }
//!
//! impl Plugin for Teapot {
//!     fn new(text: &str) -> Result<Self, String> {
//!         Ok(Teapot { path: text.to_owned() })
//!     }
//!     fn on_request(&self, request: &Request) -> Verdict {
//!         if request.path_with_query() == self.path { respond(418, "short and stout\n") } else { Verdict::Next }
//!     }
//! }
//!
//! plugin!(Teapot);
//!
//! let teapot = Teapot::new("/tea").unwrap();
//! assert!(matches!(teapot.on_request(&Request::get("/tea")), Verdict::Respond(_)));
//! ```
//!
//! Cargo features select the exported hooks: `request` (the default), `response`, or both. The contract in
//! `wit/plugin.wit` lists everything a plugin may call. Its interfaces are the modules [`log`], [`clock`],
//! [`metrics`], [`kv`] and [`router`].
//!
//! On targets other than wasm32, such as under `cargo test`, the `mock` module replaces the host: tests build
//! their own [`Request`] and can inspect the plugin's calls.

#[cfg(all(feature = "request", not(feature = "response")))]
wit_bindgen::generate!({
    path: "wit", world: "request-plugin", pub_export_macro: true, default_bindings_module: "piko_plugin",
});
#[cfg(all(feature = "response", not(feature = "request")))]
wit_bindgen::generate!({
    path: "wit", world: "response-plugin", pub_export_macro: true, default_bindings_module: "piko_plugin",
});
#[cfg(all(feature = "request", feature = "response"))]
wit_bindgen::generate!({
    path: "wit", world: "full-plugin", pub_export_macro: true, default_bindings_module: "piko_plugin",
});

#[cfg(not(target_arch = "wasm32"))]
pub mod mock;

#[cfg(not(target_arch = "wasm32"))]
pub use mock::{Request, clock, kv, log, metrics, router};
#[cfg(target_arch = "wasm32")]
pub use piko::plugin::http::Request;
pub use piko::plugin::types::{EditError, Response, Verdict};
#[cfg(target_arch = "wasm32")]
pub use piko::plugin::{clock, kv, log, metrics, router};

#[cfg(not(target_arch = "wasm32"))]
use mock as heads;
#[cfg(target_arch = "wasm32")]
use piko::plugin::http as heads;

/// The status and headers of a service's response.
// Implementing `on_response` requires naming this type, so the deprecation warns about a hook that is not exported.
#[cfg_attr(
    not(feature = "response"),
    deprecated = "`on_response` is never called: add `features = [\"response\"]` to piko-plugin in Cargo.toml"
)]
pub type ResponseHead = heads::ResponseHead;

/// A plugin and its hooks. Each instance of the component holds one value of this type.
pub trait Plugin: Sized + 'static {
    /// Creates the plugin from its `config` text. An error rejects the plugin and is shown to the operator.
    fn new(config: &str) -> Result<Self, String>;

    /// Handles a request. The node calls it only if the `request` feature is enabled.
    fn on_request(&self, _request: &Request) -> Verdict {
        Verdict::Next
    }

    /// Handles a response head. The node calls it only if the `response` feature is enabled.
    fn on_response(&self, _response: &heads::ResponseHead) {}
}

/// Parses `config` as JSON, the form in which YAML mappings arrive. The error names the key but not the value,
/// because the node logs it and values may be secrets.
pub fn config<T: serde::de::DeserializeOwned>(text: &str) -> Result<T, String> {
    let text = if text.is_empty() { "{}" } else { text };
    let json: serde_json::Value = serde_json::from_str(text).map_err(|error| error.to_string())?;
    serde_path_to_error::deserialize(json).map_err(|error| describe_without_value(&error))
}

/// Formats an error as `KEY: REASON`. Serde quotes the rejected value before ", expected", so that part is dropped,
/// unless it names an unknown key.
fn describe_without_value(error: &serde_path_to_error::Error<serde_json::Error>) -> String {
    let key = error.path().to_string();
    let reason = error.inner().to_string();
    let reason = match reason.rsplit_once(", expected ") {
        Some((given, wanted)) if !given.starts_with("unknown field") => format!("expected {wanted}"),
        _ => reason,
    };
    if key == "." { reason } else { format!("{key}: {reason}") }
}

/// Responds with plain text.
pub fn respond(status: u16, body: impl Into<String>) -> Verdict {
    respond_with(status, &[], body)
}

/// Responds with plain text and additional headers.
pub fn respond_with(status: u16, headers: &[(&str, &str)], body: impl Into<String>) -> Verdict {
    let header = |(name, value): &(&str, &str)| (name.to_string(), value.as_bytes().to_vec());
    let mut headers: Vec<_> = headers.iter().map(header).collect();
    headers.push(header(&("content-type", "text/plain; charset=utf-8")));
    Verdict::Respond(Response { status, headers, body: body.into().into_bytes() })
}

/// Exports a [`Plugin`] as a component.
#[cfg(target_arch = "wasm32")]
#[macro_export]
macro_rules! plugin {
    ($plugin:ty) => {
        $crate::__plugin!($plugin);
        $crate::export!(__Exports with_types_in $crate);
    };
}

/// Exports a [`Plugin`] as a component. On this target, it only checks that the type implements the trait.
#[cfg(not(target_arch = "wasm32"))]
#[macro_export]
macro_rules! plugin {
    ($plugin:ty) => {
        const _: fn(&str) -> Result<$plugin, String> = <$plugin as $crate::Plugin>::new;
    };
}

/// Writes panic messages to the node's log. The node itself sees only a trap.
#[doc(hidden)]
pub fn __log_panics() {
    std::panic::set_hook(Box::new(|panic| {
        // Join the location and the message into one log line.
        log::write(log::Level::Error, &panic.to_string().replacen(":\n", ": ", 1));
    }));
}

/// Defines the type that `plugin!` exports, and implements `init` and the hooks for it.
#[doc(hidden)]
#[macro_export]
macro_rules! __plugin {
    ($plugin:ty) => {
        struct __Exports;

        static __PLUGIN: ::std::sync::OnceLock<$plugin> = ::std::sync::OnceLock::new();

        impl $crate::exports::piko::plugin::lifecycle::Guest for __Exports {
            fn init(config: String) -> Result<(), String> {
                $crate::__log_panics();
                let plugin = <$plugin as $crate::Plugin>::new(&config)?;
                __PLUGIN.set(plugin).map_err(|_| String::from("init was called twice"))
            }
        }

        $crate::__hooks!($plugin);
    };
}

#[cfg(feature = "request")]
#[doc(hidden)]
#[macro_export]
macro_rules! __request_hook {
    ($plugin:ty) => {
        impl $crate::exports::piko::plugin::request_hook::Guest for __Exports {
            fn on_request(request: &$crate::Request) -> $crate::Verdict {
                let plugin = __PLUGIN.get().expect("the host calls init first");
                $crate::Plugin::on_request(plugin, request)
            }
        }
    };
}

#[cfg(feature = "response")]
#[doc(hidden)]
#[macro_export]
macro_rules! __response_hook {
    ($plugin:ty) => {
        impl $crate::exports::piko::plugin::response_hook::Guest for __Exports {
            fn on_response(response: &$crate::ResponseHead) {
                let plugin = __PLUGIN.get().expect("the host calls init first");
                $crate::Plugin::on_response(plugin, response)
            }
        }
    };
}

// `__hooks` has one definition for each set of features. A `cfg` inside the macro would test the features of the
// plugin's crate instead of this one's.
#[cfg(all(feature = "request", not(feature = "response")))]
#[doc(hidden)]
#[macro_export]
macro_rules! __hooks {
    ($plugin:ty) => {
        $crate::__request_hook!($plugin);
    };
}

#[cfg(all(feature = "response", not(feature = "request")))]
#[doc(hidden)]
#[macro_export]
macro_rules! __hooks {
    ($plugin:ty) => {
        $crate::__response_hook!($plugin);
    };
}

#[cfg(all(feature = "request", feature = "response"))]
#[doc(hidden)]
#[macro_export]
macro_rules! __hooks {
    ($plugin:ty) => {
        $crate::__request_hook!($plugin);
        $crate::__response_hook!($plugin);
    };
}

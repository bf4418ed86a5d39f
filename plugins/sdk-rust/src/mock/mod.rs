//! A mock node for `cargo test`. Its state is per thread, so tests do not affect each other.
//!
//! Build a [`Request`](crate::Request) with `Request::get` and its `with_*` methods, and call a hook directly. The
//! mock validates each edit like a node, but does not enforce totals or which hook may make an edit.

// This file has the functions that a test calls, and `builders` creates the arguments of hooks. `sys` and `http` stand
// in for the generated bindings, and `node` holds the state that `sys` shares with this file.
mod builders;
mod http;
mod node;
pub(crate) mod sys;

use std::rc::Rc;
use std::time::Duration;

use node::with;

use crate::fetch::{ErrorKind, FetchRequest};
use crate::log::Level;
use crate::{Config, Plugin, Response, Result};

/// Creates a plugin from a `config`, such as `json!({"limit": 10})` or `""`.
pub fn load<P: Plugin>(config: impl Into<Config>) -> Result<P> {
    P::new(&config.into())
}

/// Configures a backend, or replaces its handler.
pub fn backend(name: &str, handler: impl Fn(&FetchRequest) -> Result<Response, ErrorKind> + 'static) {
    with(|node| node.backends.insert(name.to_owned(), Rc::new(handler)));
}

/// Returns the requests that a backend has received, including detached ones.
pub fn fetches(backend: &str) -> Vec<FetchRequest> {
    with(|node| node.fetches.get(backend).cloned().unwrap_or_default())
}

/// Configures a secret.
pub fn secret(name: &str, value: impl Into<Vec<u8>>) {
    with(|node| node.secrets.insert(name.to_owned(), value.into()));
}

/// Configures a file.
pub fn file(name: &str, contents: impl Into<Vec<u8>>) {
    with(|node| node.files.insert(name.to_owned(), contents.into()));
}

/// Sets an endpoint's number of upstreams.
pub fn upstreams(endpoint: &str, count: u32) {
    with(|node| node.upstreams.insert(endpoint.to_owned(), count));
}

/// Sets the IDs of an endpoint's agents, and its number of upstreams to match.
pub fn upstream_ids(endpoint: &str, ids: &[&str]) {
    upstreams(endpoint, ids.len() as u32);
    let mut ids: Vec<String> = ids.iter().map(|id| (*id).to_owned()).collect();
    ids.sort();
    with(|node| node.upstream_ids.insert(endpoint.to_owned(), ids));
}

/// Sets the wall clock, in seconds since 1970. It starts at 1,700,000,000 and moves only when told to.
pub fn set_time(unix_seconds: u64) {
    with(|node| node.wall = Duration::from_secs(unix_seconds));
}

/// Advances both clocks, which expires entries in `cache` and `kv`.
pub fn advance(by: Duration) {
    with(|node| {
        node.wall += by;
        node.monotonic += by;
    });
}

/// Starts or ends an outage of the shared store.
pub fn store_down(down: bool) {
    with(|node| node.store_down = down);
}

/// Passes a body through the transform that a hook has registered. Returns the output for each chunk.
pub fn transform(request: &crate::Request, chunks: &[impl AsRef<[u8]>]) -> Result<Vec<Vec<u8>>> {
    let mut output = Vec::new();
    for (index, chunk) in chunks.iter().enumerate() {
        let is_last = index + 1 == chunks.len();
        output.push(crate::body::run(request, chunk.as_ref().to_vec(), is_last)?);
        let is_finished = with(|node| std::mem::take(&mut node.is_finished));
        if is_finished {
            break;
        }
    }
    Ok(output)
}

/// Returns the lines that the plugin has logged.
pub fn logs() -> Vec<(Level, String)> {
    with(|node| node.logs.clone())
}

/// Returns the value of a counter in [`metrics`](crate::metrics).
pub fn metric(name: &str) -> u64 {
    with(|node| node.metrics.get(name).copied().unwrap_or(0))
}

/// Restores the initial state.
pub fn reset() {
    with(|node| *node = node::Node::new());
}

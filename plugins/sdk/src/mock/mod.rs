//! Mock requests, responses and host interfaces for `cargo test`.
//!
//! ```
//! use piko_plugin::{Request, mock, router};
//!
//! let request = Request::get("/hello").with_endpoint("shop").with_header("x-a", "b");
//! assert_eq!(request.header("X-A"), Some(b"b".to_vec()));
//! request.set_header("x-b", b"c").expect("allowed");
//!
//! mock::endpoints(&["shop"]);
//! assert_eq!(router::upstreams("shop"), 1);
//! ```

// `heads` has the arguments of hooks, and `node` has the interfaces that a plugin calls.
mod heads;
mod node;

pub use heads::{Fields, Request, ResponseHead};
pub use node::{clock, counted, endpoints, kv, log, logged, metrics, pass, router};

//! WebAssembly plugins and their tools.

mod admission;
mod builtins;
mod cases;
mod contract;
mod dev;
mod faults;
pub(crate) mod hooks;
mod limits;
mod method_setup;
pub(crate) mod probe;
mod registry;
mod reroutes;
mod same_attempts;
mod setup;
mod tools;

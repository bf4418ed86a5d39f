//! The infrastructure that every port runs on. Its files are mostly independent of each other.
//!
//! - `workers` has the threads that carry traffic, `watchdog` detects when one stalls, and `tasks` owns the node's
//!   background tasks.
//! - `phase` tracks readiness and draining, and `recheck` signals open connections to check their credentials again.
//! - `tls` loads the ports' certificates and performs their handshakes.
//! - `data_dir` reads and writes the files that outlive the process, and `persistent` keeps a value in one of them.
//! - `address` watches the advertised address.

pub(crate) mod address;
pub(crate) mod data_dir;
pub(crate) mod persistent;
pub(crate) mod phase;
pub(crate) mod recheck;
pub(crate) mod tasks;
pub mod tls;
pub(crate) mod watchdog;
pub mod workers;

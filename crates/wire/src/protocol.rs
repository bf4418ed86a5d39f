//! Listener protocols.

use serde::{Deserialize, Serialize};

/// The kind of traffic that a listener serves.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Protocol {
    /// HTTP requests, including upgrades.
    #[default]
    Http,
    /// An opaque bidirectional byte stream.
    Tcp,
}

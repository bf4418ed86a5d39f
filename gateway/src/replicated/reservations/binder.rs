//! The sockets behind claimed ports, as the claims see them.

use std::collections::BTreeMap;

use crate::names::PublicPort;

/// Why each claimed port that is not open on this node could not be opened.
pub(crate) type PortErrors = BTreeMap<PublicPort, String>;

/// Opens this node's public ports. Its errors are shown to agents.
pub(crate) trait PortBinder: Send + Sync {
    /// Whether a port that nobody has claimed could be opened.
    fn probe(&self, port: PublicPort) -> Result<(), String>;

    /// The number of open ports at which agents get no more.
    fn max_ports(&self) -> usize {
        usize::MAX
    }

    /// Opens and closes ports now, to match the current table.
    fn sync(&self) -> PortErrors;
}

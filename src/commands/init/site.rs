//! The validated settings of a new server.

use std::path::PathBuf;

use piko_wire::EndpointId;

/// The label under the domain that agents connect to.
pub(super) const AGENT_LABEL: &str = "agents";

pub(super) struct Site {
    /// Lowercase ASCII.
    pub(super) domain: String,
    pub(super) email: String,
    pub(super) endpoint: EndpointId,
    pub(super) dir: PathBuf,
    /// The directory has the Debian package's unedited configuration, so the node will run as its service.
    pub(super) is_packaged: bool,
    pub(super) acme_directory: Option<String>,
    pub(super) acme_ca: Option<PathBuf>,
    pub(super) https_port: u16,
    pub(super) http_port: u16,
}

impl Site {
    /// The URL of a subdomain.
    pub(super) fn url(&self, label: &str) -> String {
        match self.https_port {
            443 => format!("https://{label}.{}", self.domain),
            port => format!("https://{label}.{}:{port}", self.domain),
        }
    }

    /// A range of 100 public ports that has neither of the node's.
    pub(super) fn public_ports(&self) -> String {
        let taken = [self.https_port / 100, self.http_port / 100];
        let hundreds = (150..152).find(|hundreds| !taken.contains(hundreds)).unwrap_or(152);
        format!("{hundreds}00-{hundreds}99")
    }

    /// The path of a file in the directory.
    pub(super) fn path(&self, name: &str) -> String {
        self.dir.join(name).display().to_string()
    }
}

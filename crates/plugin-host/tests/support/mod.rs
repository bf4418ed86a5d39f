//! Fixtures shared by the integration tests.

use piko_plugin_host::Directory;

/// A cluster without upstreams.
pub(crate) struct EmptyDirectory;

impl Directory for EmptyDirectory {
    fn endpoints(&self, _: &str, _: usize) -> Vec<String> {
        Vec::new()
    }

    fn upstreams(&self, _: &str) -> u32 {
        0
    }

    fn endpoint(&self, _: Option<&str>, name: &str) -> Option<String> {
        Some(name.to_owned())
    }
}

//! Preflight check results.

/// A mismatch between the configuration and the environment.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Finding {
    pub(crate) key: String,
    /// The problem and how to fix it.
    pub(crate) message: String,
    /// The problem does not prevent startup.
    pub(crate) harmless: bool,
    /// The problem would occur on any machine.
    pub(crate) anywhere: bool,
}

impl Finding {
    pub(super) fn new(key: impl Into<String>, message: impl Into<String>) -> Finding {
        Finding { key: key.into(), message: message.into(), harmless: false, anywhere: false }
    }

    pub(super) fn anywhere(mut self) -> Finding {
        self.anywhere = true;
        self
    }

    pub(super) fn harmless(mut self) -> Finding {
        self.harmless = true;
        self
    }
}

//! Errors of hooks and edits.

use std::fmt;

use crate::EditErrorKind;

/// The error of a hook, whose message the node logs. `?` converts any other error or a string to it.
pub type Error = Box<dyn std::error::Error>;

/// The result of a hook.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// An edit that the node rejected. It changed nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EditError {
    /// Why the edit was rejected.
    pub kind: EditErrorKind,
    operation: &'static str,
    name: String,
}

/// Adds context to the node's result of an edit: the operation, and the name that it applied to, which may be empty.
/// Values are left out, because they may be secrets.
#[inline]
pub(crate) fn edit(
    operation: &'static str,
    name: &str,
    result: Result<(), EditErrorKind>,
) -> Result<(), EditError> {
    result.map_err(|kind| EditError { kind, operation, name: name.to_owned() })
}

impl fmt::Display for EditError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let reason = match self.kind {
            EditErrorKind::InvalidName => "invalid name",
            EditErrorKind::InvalidValue => "invalid value",
            EditErrorKind::Forbidden => "reserved, or not possible in this hook",
            EditErrorKind::TooLarge => "too large, or too many edits",
        };
        match self.name.as_str() {
            "" => write!(f, "{}: {reason}", self.operation),
            name => write!(f, "{} {name:?}: {reason}", self.operation),
        }
    }
}

impl std::error::Error for EditError {}

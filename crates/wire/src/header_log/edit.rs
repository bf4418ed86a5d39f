//! One edit of a header map.

use http::{HeaderMap, HeaderName, HeaderValue};

/// A validated header edit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Edit {
    /// Replaces all values of the header.
    Set(HeaderName, HeaderValue),
    /// Appends a value.
    Append(HeaderName, HeaderValue),
    /// Removes all values of the header, if any.
    Remove(HeaderName),
}

impl Edit {
    /// Returns the name of the edited header.
    #[inline]
    pub fn name(&self) -> &HeaderName {
        match self {
            Edit::Set(name, _) | Edit::Append(name, _) | Edit::Remove(name) => name,
        }
    }

    /// Returns the header and value that the edit adds, if any.
    #[inline]
    pub fn added(&self) -> Option<(&HeaderName, &HeaderValue)> {
        match self {
            Edit::Set(name, value) | Edit::Append(name, value) => Some((name, value)),
            Edit::Remove(_) => None,
        }
    }

    /// Returns the header whose earlier values the edit discards, if any.
    #[inline]
    pub fn replaced(&self) -> Option<&HeaderName> {
        match self {
            Edit::Set(name, _) | Edit::Remove(name) => Some(name),
            Edit::Append(..) => None,
        }
    }

    /// Applies the edit.
    pub fn apply(self, headers: &mut HeaderMap) {
        match self {
            Edit::Set(name, value) => {
                headers.insert(name, value);
            }
            Edit::Append(name, value) => {
                headers.append(name, value);
            }
            Edit::Remove(name) => {
                headers.remove(name);
            }
        }
    }
}

//! The catalog of every `x-piko-error` code, with its meaning and a troubleshooting hint. `entry.rs` has the record
//! type, and each other file has one section.
//!
//! The admin API shows these texts, and `make docs` generates `docs/reference/errors.md` from them. They may contain
//! code spans, but no other Markdown.

mod admin;
mod auth;
mod entry;
mod node;
mod policy;
mod request;
mod routing;
mod service;

pub use entry::{Entry, Owner};

/// The whole catalog, in the order of the reference page.
pub const SECTIONS: [Section; 7] = [
    Section { title: "Requests", entries: request::ENTRIES },
    Section { title: "Authentication", entries: auth::ENTRIES },
    Section { title: "Policies", entries: policy::ENTRIES },
    Section { title: "Routing and tunnels", entries: routing::ENTRIES },
    Section { title: "Services", entries: service::ENTRIES },
    Section { title: "Node limits and state", entries: node::ENTRIES },
    Section { title: "Admin port", entries: admin::ENTRIES },
];

/// A group of related error codes.
#[derive(Debug)]
pub struct Section {
    /// The heading on the reference page.
    pub title: &'static str,
    /// The codes in this group.
    pub entries: &'static [Entry],
}

/// Iterates over all entries.
pub fn entries() -> impl Iterator<Item = &'static Entry> {
    SECTIONS.iter().flat_map(|section| section.entries)
}

/// Looks up the entry of a code.
pub fn find(code: &str) -> Option<&'static Entry> {
    entries().find(|entry| entry.code == code)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_code_has_one_complete_entry() {
        let mut seen = BTreeSet::new();
        for entry in entries() {
            assert!(seen.insert(entry.code), "{} is listed twice", entry.code);
            assert!(entry.meaning.ends_with('.') && entry.hint.ends_with('.'), "{entry:?}");
        }
    }
}

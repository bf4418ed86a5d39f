//! Catalog of every `x-piko-error` code, with its meaning and a troubleshooting hint.
//!
//! The admin API shows these texts, and `make docs` generates `docs/reference/errors.md` from them. They may contain
//! code spans, but no other Markdown.

mod admin;
mod auth;
mod node;
mod request;
mod routing;
mod service;

/// The whole catalog, in the order of the reference page.
pub const SECTIONS: [Section; 6] = [
    Section { title: "Requests", entries: request::ENTRIES },
    Section { title: "Authentication", entries: auth::ENTRIES },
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

/// The documentation of one error code.
#[derive(Debug)]
pub struct Entry {
    /// The value of `x-piko-error`.
    pub code: &'static str,
    /// The HTTP statuses it comes with, the usual one first. Empty if it never determines a status.
    pub statuses: &'static [u16],
    /// The party that can fix it.
    pub owner: Owner,
    /// The cause.
    pub meaning: &'static str,
    /// The steps to diagnose or fix it.
    pub hint: &'static str,
}

/// The party that can fix an error.
#[derive(Debug, Clone, Copy)]
pub enum Owner {
    /// The sender of the request.
    Client,
    /// The operator of the service and its agent.
    Service,
    /// Either of the two, depending on the cause.
    ClientOrService,
    /// The issuer of the token.
    TokenIssuer,
    /// The operator of the cluster.
    Cluster,
    /// The error is part of normal operation.
    Nobody,
}

impl Owner {
    /// The name shown to users.
    pub const fn name(self) -> &'static str {
        match self {
            Owner::Client => "client",
            Owner::Service => "service operator",
            Owner::ClientOrService => "client or service operator",
            Owner::TokenIssuer => "token issuer",
            Owner::Cluster => "cluster operator",
            Owner::Nobody => "nobody",
        }
    }
}

impl Entry {
    /// The statuses as text, such as `503 or 409`.
    pub fn status_text(&self) -> Option<String> {
        let statuses: Vec<_> = self.statuses.iter().map(u16::to_string).collect();
        (!statuses.is_empty()).then(|| statuses.join(" or "))
    }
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

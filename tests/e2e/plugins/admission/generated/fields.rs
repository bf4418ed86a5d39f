//! The headers that clients send, and the edits that policies and plugins make to them.

use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;

/// `alice:wonderland`.
pub(super) const PASSWORD: &str = "Basic YWxpY2U6d29uZGVybGFuZA==";
/// A standard header, which gets the client's value back when an edit is undone.
pub(super) const STANDARD: &str = "accept";
pub(super) const PREFIX: &str = "x-forwarded-prefix";
/// A query parameter. The witness reports it like a header of this name.
pub(super) const PARAMETER: &str = "?key";
/// The header that the built-in `api-key` checks and removes.
pub(super) const GATE_KEY: &str = "x-gate-key";
/// A header that nobody edits.
pub(super) const UNTOUCHED: &str = "x-untouched";

/// The headers that every client sends, with their values.
pub(super) const CLIENT_HEADERS: [(&str, &str); 9] = [
    ("x-tenant", "client-1"),
    ("x.tenant", "client-2"),
    ("x-api-key", "client-3"),
    ("x.api.key", "client-4"),
    ("x-user", "client-5"),
    ("x~user", "client-6"),
    (STANDARD, "client-7"),
    (GATE_KEY, "client-8"),
    (UNTOUCHED, "client-9"),
];

pub(super) const CLIENT_TRAILERS: [(&str, &str); 5] = [
    ("x-tenant", "trailer-1"),
    ("x.tenant", "trailer-2"),
    ("x-api-key", "trailer-3"),
    ("x-user", "trailer-4"),
    (UNTOUCHED, "trailer-5"),
];

/// The names that both policies and plugins edit. They are few, so that edits often meet.
pub(super) const EDITED: [&str; 8] =
    ["x-tenant", "x-tenant", "x.tenant", "x-api-key", "x-api-key", "authorization", "x-user", STANDARD];

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Action {
    Set,
    Append,
    Remove,
}

#[derive(Debug, Clone)]
pub(super) struct Edit {
    pub(super) action: Action,
    pub(super) name: &'static str,
    /// Empty for a removal.
    pub(super) value: String,
}

impl Edit {
    pub(super) fn set(name: &'static str, value: String) -> Edit {
        Edit { action: Action::Set, name, value }
    }

    pub(super) fn remove(name: &'static str) -> Edit {
        Edit { action: Action::Remove, name, value: String::new() }
    }

    /// The value names its author and is unique, except where it deliberately equals that of another author.
    pub(super) fn generate(rng: &mut StdRng, author: &str, name: &'static str) -> Edit {
        let unique = format!("{author}-{:06x}", rng.random_range(0..1 << 24));
        let action = match name {
            PARAMETER => return Edit { action: Action::Append, name, value: unique },
            PREFIX => return Edit::set(name, format!("/{unique}")),
            "authorization" => return Edit::set(name, format!("Bearer {unique}")),
            _ => {
                *[Action::Set, Action::Set, Action::Set, Action::Append, Action::Remove].choose(rng).unwrap()
            }
        };
        if action == Action::Remove {
            return Edit::remove(name);
        }
        let value = match rng.random_range(0..10) {
            0 | 1 => client_value(name).to_owned(),
            2 => "shared".to_owned(),
            _ => unique,
        };
        Edit { action, name, value }
    }

    /// Whether the edit takes the place of what the header had before.
    pub(super) fn replaces(&self) -> bool {
        self.action != Action::Append
    }

    /// Whether it adds a credential, as "Headers and secrets" in docs/reference/plugin-api.md defines one.
    pub(super) fn is_credential(&self) -> bool {
        self.name.ends_with("key") || self.value.starts_with("Bearer ")
    }
}

pub(super) fn client_value(name: &str) -> &'static str {
    CLIENT_HEADERS.iter().find(|(known, _)| *known == name).unwrap().1
}

/// Whether the names differ at most in their punctuation.
pub(super) fn is_same_header(one: &str, other: &str) -> bool {
    let is_alike = |(a, b): (u8, u8)| a == b || !(a.is_ascii_alphanumeric() || b.is_ascii_alphanumeric());
    one.len() == other.len() && one.bytes().zip(other.bytes()).all(is_alike)
}

/// Whether the model accounts for every value of this field.
pub(super) fn is_modeled(name: &str) -> bool {
    let header = name.trim_start_matches(":trailer:");
    [PREFIX, PARAMETER, "authorization"].contains(&header)
        || CLIENT_HEADERS.iter().any(|(known, _)| *known == header)
}

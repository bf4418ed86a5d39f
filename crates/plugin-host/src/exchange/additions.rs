//! What plugins have added to a request, so that what was meant for one endpoint does not reach the next.
//!
//! Once an endpoint has been tried, a plugin that matches it contributes nothing to an attempt at an endpoint that it
//! does not match. It still runs there, since it may guard the request. A plugin before the checkpoint runs only once,
//! and the identity that it has established belongs to the request, so only its credentials are withheld.

use http::{HeaderMap, HeaderName, HeaderValue};
use piko_wire::headers::remove_values;

use super::state::Exchange;
use crate::contract::overlay::Edit;
use crate::version::Version;

/// The endings of the names of headers and query parameters that carry credentials.
const CREDENTIALS: [&str; 11] = [
    "assertion",
    "auth",
    "authorization",
    "cookie",
    "credential",
    "key",
    "password",
    "secret",
    "sig",
    "signature",
    "token",
];

/// Filled only if a plugin of the chain can retry or set fallbacks.
#[derive(Clone, Default)]
pub(super) struct Additions {
    /// In order.
    list: Vec<Addition>,
    /// How many of them precede the checkpoint.
    earlier: usize,
    /// Bit set of the plugins that match an endpoint that has been tried.
    tried: u64,
}

#[derive(Clone)]
struct Addition {
    plugin: usize,
    part: Part,
    is_withheld: bool,
}

#[derive(Clone)]
enum Part {
    Header(Edit),
    /// `NAME=VALUE`, as in the query.
    Parameter(String),
}

fn parameters(target: &str) -> impl Iterator<Item = &str> {
    target.split_once('?').into_iter().flat_map(|(_, query)| query.split('&'))
}

impl Part {
    fn header(&self) -> Option<(&HeaderName, &HeaderValue)> {
        match self {
            Part::Header(Edit::Set(name, value) | Edit::Append(name, value)) => Some((name, value)),
            _ => None,
        }
    }

    /// By its name, or because it has one of the plugin's `secrets`.
    fn is_credential(&self, plugin: &Version) -> bool {
        let (name, value) = match (self, self.header()) {
            (Part::Parameter(pair), _) => pair.split_once('=').unwrap_or((pair, "")),
            (_, Some((name, value))) => (name.as_str(), value.to_str().unwrap_or_default()),
            (_, None) => return false,
        };
        let name = name.to_ascii_lowercase();
        CREDENTIALS.iter().any(|end| name.ends_with(end)) || plugin.redact(value) != value
    }
}

impl Additions {
    /// Records one call's header edits, and the parameters that its new `target` has beyond the old one.
    pub(super) fn record(&mut self, plugin: usize, edits: &[Edit], old_target: &str, target: &str) {
        let added = parameters(target).filter(|pair| parameters(old_target).all(|old| old != *pair));
        let parts =
            edits.iter().cloned().map(Part::Header).chain(added.map(|pair| Part::Parameter(pair.into())));
        self.list.extend(parts.map(|part| Addition { plugin, part, is_withheld: false }));
    }

    /// Those of a checkpoint, for the attempt after `abandoned`, whose endpoint the plugins `tried` match.
    pub(super) fn after(&self, abandoned: &Additions, tried: u64) -> Additions {
        Additions { list: self.list.clone(), earlier: self.list.len(), tried: abandoned.tried | tried }
    }

    /// Makes a header what it would be without the additions that are withheld. A value of the client that one of them
    /// has replaced stays removed.
    fn rebuild(&self, name: &HeaderName, headers: &mut HeaderMap) {
        let added =
            |value: &HeaderValue| self.list.iter().any(|item| item.part.header() == Some((name, value)));
        remove_values(headers, name, added);
        for item in self.list.iter().filter(|item| !item.is_withheld) {
            match &item.part {
                Part::Header(edit) if edit.name() == name => edit.clone().apply(headers),
                _ => {}
            }
        }
    }
}

impl Exchange {
    /// Whether anything may have to be withheld.
    pub fn follows_attempt(&self) -> bool {
        self.additions.tried != 0
    }

    /// Takes out of a request for `endpoint` what plugins have added for the endpoints that were tried before. Returns
    /// the new target, if that changes.
    pub fn withhold(&mut self, endpoint: &str, headers: &mut HeaderMap, target: &str) -> Option<String> {
        let Additions { list, earlier, tried } = &mut self.additions;
        let (foreign, mut changed) = (*tried & !self.chain.matching(endpoint), Vec::new());
        for (at, item) in list.iter_mut().enumerate() {
            let is_withheld = foreign & (1 << item.plugin) != 0
                && !matches!(item.part, Part::Header(Edit::Remove(_)))
                && (at >= *earlier || item.part.is_credential(&self.chain.plugins[item.plugin]));
            if std::mem::replace(&mut item.is_withheld, is_withheld) != is_withheld {
                changed.extend(item.part.header().map(|(name, _)| name.clone()));
            }
        }
        changed.iter().for_each(|name| self.additions.rebuild(name, headers));
        let is_withheld = |pair: &str| {
            let mut added = self.additions.list.iter().rev();
            let last = added.find(|item| matches!(&item.part, Part::Parameter(own) if own == pair));
            last.is_some_and(|item| item.is_withheld)
        };
        let (path, _) = target.split_once('?').filter(|_| parameters(target).any(is_withheld))?;
        let kept = Vec::from_iter(parameters(target).filter(|pair| !is_withheld(pair)));
        Some(if kept.is_empty() { path.to_owned() } else { format!("{path}?{}", kept.join("&")) })
    }

    /// Whether a plugin has replaced this header, with a value that is not withheld.
    pub fn has_set(&self, name: &HeaderName) -> bool {
        let mut kept = self.additions.list.iter().filter(|item| !item.is_withheld);
        kept.any(|item| matches!(&item.part, Part::Header(Edit::Set(set, _)) if set == name))
    }
}

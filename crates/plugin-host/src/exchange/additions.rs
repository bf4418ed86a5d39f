//! What plugins have added to a request, so that what was meant for one endpoint does not reach the next.
//!
//! A plugin is foreign to an attempt if it matches or has chosen an endpoint that was tried, and not the present one. It
//! contributes nothing to the attempt, though it still runs, since it may guard the request. A plugin before the
//! checkpoint runs only once, and the identity that it has established belongs to the request, so only its credentials
//! are withheld.

use std::cell::LazyCell;
use std::collections::HashSet;

use http::{HeaderMap, HeaderName, HeaderValue};
use smol_str::SmolStr;

use crate::chain::Chain;
use crate::contract::overlay::Edit;
use crate::version::Version;

/// The endings of the names of headers and query parameters that carry credentials.
const CREDENTIAL_NAMES: &str = "assertion auth authorization cookie credential credentials hmac jwt key pass password secret session sig signature token";
/// The beginnings of values that are credentials. The last is that of a JWT.
const CREDENTIAL_VALUES: [&str; 3] = ["Basic ", "Bearer ", "eyJ"];

/// A plugin has put one of its `secrets` into the path or the body, for an endpoint that was tried.
#[derive(Debug)]
#[non_exhaustive]
pub struct ForeignSecret;

/// Filled only if a plugin of the chain can retry or set fallbacks.
#[derive(Clone, Default)]
pub(super) struct Additions {
    /// In order.
    list: Vec<Addition>,
    /// How many of them precede the checkpoint.
    earlier: usize,
    /// The plugins that have set the endpoint, each with its choice.
    routers: Vec<(usize, SmolStr)>,
    pub(super) tried: Vec<Tried>,
    /// The headers that plugins have replaced or removed in other attempts.
    replaced: HashSet<HeaderName>,
    /// The plugin that has started this attempt.
    pub(super) owner: Option<Owner>,
}

/// An earlier attempt.
#[derive(Clone)]
pub(super) struct Tried {
    endpoint: SmolStr,
    /// What its routers have chosen. Routes or a later router may have led on from there.
    choices: Vec<SmolStr>,
}

impl Tried {
    pub(super) fn names(&self) -> impl Iterator<Item = &SmolStr> {
        self.choices.iter().chain([&self.endpoint])
    }
}

/// The plugin that a checkpoint is for, by its position.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Owner {
    /// It runs again, and edits the request for the new attempt.
    Retrier(usize),
    /// It has named the fallbacks beside its own choice.
    Fallbacks(usize),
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
    /// A secret in the path or the body, which cannot be taken out again.
    Secret,
}

fn parameters(target: &str) -> impl Iterator<Item = &str> {
    target.split_once('?').into_iter().flat_map(|(_, query)| query.split('&'))
}

impl Part {
    fn header(&self) -> Option<(&HeaderName, &HeaderValue)> {
        match self {
            Part::Header(edit) => edit.added(),
            _ => None,
        }
    }

    fn replaced(&self) -> Option<&HeaderName> {
        match self {
            Part::Header(edit) => edit.replaced(),
            _ => None,
        }
    }

    /// A removal, or the record of a stripped prefix, since the edit of the path stays too.
    fn always_stays(&self) -> bool {
        matches!(self, Part::Header(Edit::Remove(_)))
            || self.header().is_some_and(|(name, _)| name == "x-forwarded-prefix")
    }

    /// By its name or form, or because it has one of the plugin's `secrets`.
    fn is_credential(&self, plugin: &Version) -> bool {
        let (name, value) = match (self, self.header()) {
            (Part::Parameter(pair), _) => pair.split_once('=').unwrap_or((pair, "")),
            (_, Some((name, value))) => (name.as_str(), value.to_str().unwrap_or_default()),
            (part, None) => return matches!(part, Part::Secret),
        };
        let name = name.to_ascii_lowercase();
        CREDENTIAL_NAMES.split(' ').any(|end| name.ends_with(end))
            || CREDENTIAL_VALUES.iter().any(|start| value.starts_with(start))
            || plugin.redact(value) != value
    }
}

impl Additions {
    /// Records one call's header edits, and the parameters that its new `target` has beyond the old one.
    pub(super) fn record(&mut self, plugin: usize, edits: &[Edit], old_target: &str, target: &str) {
        // A set, because the client chooses how many there are.
        let old = LazyCell::new(|| parameters(old_target).collect::<HashSet<_>>());
        let added = parameters(target).filter(|pair| !old.contains(pair));
        let parts =
            edits.iter().cloned().map(Part::Header).chain(added.map(|pair| Part::Parameter(pair.into())));
        self.list.extend(parts.map(|part| Addition { plugin, part, is_withheld: false }));
    }

    /// Notes whether the new path or body of a call has a secret of the plugin.
    pub(super) fn record_secrets(&mut self, at: usize, plugin: &Version, target: &str, body: &[u8]) {
        let (path, _) = target.split_once('?').unwrap_or((target, ""));
        let has_secret = |text: &str| plugin.redact(text) != text;
        if !plugin.config.secrets.is_empty()
            && (has_secret(path) || has_secret(&String::from_utf8_lossy(body)))
        {
            self.list.push(Addition { plugin: at, part: Part::Secret, is_withheld: false });
        }
    }

    pub(super) fn record_choice(&mut self, plugin: usize, endpoint: Option<&SmolStr>) {
        self.routers.extend(endpoint.map(|endpoint| (plugin, endpoint.clone())));
    }

    /// Those of a checkpoint, for the attempt after `abandoned`, which has gone to `endpoint`.
    pub(super) fn after(&self, owner: Owner, abandoned: &Additions, endpoint: &str) -> Additions {
        let choices = abandoned.routers.iter().map(|(_, choice)| choice.clone()).collect();
        let tried =
            abandoned.tried.iter().cloned().chain([Tried { endpoint: endpoint.into(), choices }]).collect();
        let mut next = Additions { earlier: self.list.len(), tried, owner: Some(owner), ..self.clone() };
        next.keep_replaced_by(abandoned);
        next
    }

    pub(super) fn keep_replaced_by(&mut self, other: &Additions) {
        let edits = other.list.iter().filter_map(|item| item.part.replaced());
        self.replaced.extend(edits.chain(&other.replaced).cloned());
    }

    pub(super) fn replaced_earlier(&self) -> impl Iterator<Item = &HeaderName> {
        self.replaced.iter().filter(|name| self.replacements(name).next().is_none())
    }

    fn replacements(&self, name: &HeaderName) -> impl Iterator<Item = &Addition> {
        self.list.iter().filter(move |item| item.part.replaced() == Some(name))
    }

    fn is_foreign(&self, chain: &Chain, at: usize, endpoint: &str) -> bool {
        let has_chosen =
            |name: &str| self.routers.iter().any(|(router, choice)| *router == at && choice == name);
        if has_chosen(endpoint) || self.owner == Some(Owner::Retrier(at)) {
            return false;
        }
        let (plugin, chose_all) = (&chain.plugins[at], self.owner == Some(Owner::Fallbacks(at)));
        self.tried.iter().filter(|tried| tried.endpoint != endpoint).flat_map(Tried::names).any(|tried| {
            plugin.matches(Some(tried)) && !plugin.matches(Some(endpoint)) || has_chosen(tried) && !chose_all
        })
    }

    /// Makes a header what it would be without the additions that are withheld. A value of the client that one of them
    /// has replaced stays removed.
    fn rebuild(&self, name: &HeaderName, headers: &mut HeaderMap) {
        let added =
            |value: &HeaderValue| self.list.iter().any(|item| item.part.header() == Some((name, value)));
        let own = Vec::from_iter(headers.get_all(name).iter().filter(|value| !added(value)).cloned());
        headers.remove(name);
        headers.extend(own.into_iter().map(|value| (name.clone(), value)));
        for item in self.list.iter().filter(|item| !item.is_withheld) {
            match &item.part {
                Part::Header(edit) if edit.name() == name => edit.clone().apply(headers),
                _ => {}
            }
        }
    }

    /// See [`super::Exchange::withhold`].
    pub(super) fn withhold(
        &mut self,
        chain: &Chain,
        endpoint: &str,
        headers: &mut HeaderMap,
        target: &str,
    ) -> Result<Option<String>, ForeignSecret> {
        let plugins = 0..chain.plugins.len();
        let foreign = Vec::from_iter(plugins.map(|at| self.is_foreign(chain, at, endpoint)));
        let (Additions { list, earlier, .. }, mut changed) = (&mut *self, Vec::new());
        for (at, item) in list.iter_mut().enumerate() {
            let is_withheld = foreign[item.plugin]
                && !item.part.always_stays()
                && (at >= *earlier || item.part.is_credential(&chain.plugins[item.plugin]));
            if std::mem::replace(&mut item.is_withheld, is_withheld) != is_withheld {
                changed.extend(item.part.header().map(|(name, _)| name.clone()));
            }
        }
        if list.iter().any(|item| item.is_withheld && matches!(item.part, Part::Secret)) {
            return Err(ForeignSecret);
        }
        changed.iter().for_each(|name| self.rebuild(name, headers));
        let is_withheld = |pair: &str| {
            let mut added = self.list.iter().rev();
            let last = added.find(|item| matches!(&item.part, Part::Parameter(own) if own == pair));
            last.is_some_and(|item| item.is_withheld)
        };
        Ok(target.split_once('?').filter(|_| parameters(target).any(is_withheld)).map(|(path, _)| {
            let kept = Vec::from_iter(parameters(target).filter(|pair| !is_withheld(pair)));
            if kept.is_empty() { path.to_owned() } else { format!("{path}?{}", kept.join("&")) }
        }))
    }

    pub(super) fn has_added(&self, name: &HeaderName, value: &HeaderValue) -> bool {
        self.list.iter().any(|item| !item.is_withheld && item.part.header() == Some((name, value)))
    }

    pub(super) fn has_withheld(&self, name: &HeaderName) -> bool {
        self.replacements(name).next().is_some() && self.replacements(name).all(|item| item.is_withheld)
    }

    pub(super) fn has_set(&self, name: &HeaderName) -> bool {
        let mut kept = self.list.iter().filter(|item| !item.is_withheld);
        kept.any(|item| matches!(&item.part, Part::Header(Edit::Set(set, _)) if set == name))
    }
}

//! Whose edits count in an attempt ("Headers and secrets" in docs/reference/plugin-api.md).

use super::way::{Attempt, Author, Entry, Grant, Visit};
use crate::plugins::admission::generated::config::{Config, Endpoint};
use crate::plugins::admission::generated::fields::{Action, PARAMETER, PREFIX};
use crate::plugins::admission::generated::request::Request;
use crate::plugins::admission::generated::rule::Rule;

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Ending {
    Sent,
    /// The policies had allowed the attempt.
    StoppedByPlugin,
    /// It is open which of its guards had run by then.
    Denied,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Effect {
    Applies,
    /// The edit adds nothing, by this rule.
    Withheld(Rule),
    Unspecified,
}

/// An attempt at one moment, and those before it.
pub(super) struct History<'h, 'a> {
    pub(super) config: &'a Config,
    pub(super) request: &'a Request,
    pub(super) past: &'h [(Attempt<'a>, Ending)],
    pub(super) attempt: &'h Attempt<'a>,
}

impl History<'_, '_> {
    pub(super) fn effect_for_service(&self, entry: Entry) -> Effect {
        if is_removal_by_plugin(entry) {
            return Effect::Applies;
        }
        // The removals of an endpoint that the token does not permit count too.
        let of_token =
            if entry.edit.action == Action::Remove { Effect::Applies } else { self.effect_of_token(entry) };
        let effect = match (of_token, self.effect_of_attempts(entry)) {
            (Effect::Withheld(rule), _) | (_, Effect::Withheld(rule)) => Effect::Withheld(rule),
            (Effect::Applies, Effect::Applies) => Effect::Applies,
            _ => Effect::Unspecified,
        };
        if effect == Effect::Applies && entry.edit.name == PARAMETER && self.has_strayed(entry.author) {
            return Effect::Unspecified;
        }
        // The manual gives no order for the entries of a way that returns to an endpoint.
        if effect == Effect::Applies
            && matches!(entry.author, Author::Policy(_))
            && self.attempt.has_returned()
        {
            return Effect::Unspecified;
        }
        effect
    }

    /// The way is not final while request hooks run. They only must not get a credential for another endpoint.
    pub(super) fn effect_for_request_hook(&self, entry: Entry) -> Effect {
        if is_removal_by_plugin(entry) {
            return Effect::Applies;
        }
        if self.effect_of_token(entry) != Effect::Applies {
            return Effect::Unspecified;
        }
        let current = self.attempt.current().endpoint;
        let is_new = self.past.iter().all(|(attempt, _)| !attempt.has_visited(current));
        match self.effect_of_attempts(entry) {
            Effect::Withheld(_) if !is_new || !entry.edit.is_credential() => Effect::Unspecified,
            effect => effect,
        }
    }

    fn effect_of_token(&self, entry: Entry) -> Effect {
        match (self.effect_of_grants(entry), self.effect_of_departure(entry)) {
            (Effect::Applies, effect) | (Effect::Unspecified, effect @ Effect::Withheld(_)) => effect,
            (effect, _) => effect,
        }
    }

    /// The credentials of an endpoint that was merely open to the client, or that is another tenant's, stay behind.
    fn effect_of_departure(&self, entry: Entry) -> Effect {
        let Attempt { way, left, .. } = self.attempt;
        let has_chosen_left = self.attempt.choices_of(entry.author).any(|choice| choice.visit < *left);
        let matches_left = way[..*left].iter().any(|visit| self.matches(entry.author, visit.endpoint));
        if !entry.edit.is_credential() || !matches_left && !has_chosen_left {
            return Effect::Applies;
        }
        if self.is_at_own_choice(entry.author) {
            return Effect::Unspecified;
        }
        if self.visits_of(entry.author, self.attempt, *left).next().is_none() {
            return Effect::Withheld(Rule::LeftEndpointGivesKeyAway);
        }
        let matches_rest = way[*left..].iter().all(|visit| self.matches(entry.author, visit.endpoint));
        if matches_rest && !has_chosen_left { Effect::Applies } else { Effect::Unspecified }
    }

    /// An endpoint that the token does not permit adds nothing, and neither do the plugins that run only for it.
    fn effect_of_grants(&self, entry: Entry) -> Effect {
        let grants = Vec::from_iter(self.visits_of(entry.author, self.attempt, 0).map(|visit| visit.grant));
        if !grants.contains(&Grant::Unpermitted) {
            return Effect::Applies;
        }
        if entry.edit.name == PREFIX {
            return Effect::Unspecified;
        }
        if grants.iter().all(|grant| *grant == Grant::Unpermitted)
            || self.has_chosen_unpermitted(entry.author)
        {
            return Effect::Withheld(Rule::UnpermittedEndpointAddsValue);
        }
        match entry.author {
            Author::Plugin(_) => Effect::Applies,
            Author::Policy(_) | Author::AuthService(_) => Effect::Unspecified,
        }
    }

    /// What was added for one endpoint does not reach another attempt.
    fn effect_of_attempts(&self, entry: Entry) -> Effect {
        let Entry { author, edit } = entry;
        let is_kept = self.attempt.has_kept(author);
        if edit.name == PREFIX || self.belongs_here(author) {
            return Effect::Applies;
        }
        if is_kept && !edit.is_credential() {
            // A value that an attempt has lost does not return.
            match self.effect_when_added(entry) {
                Effect::Withheld(_) if !self.is_foreign(author) => return Effect::Unspecified,
                effect => return effect,
            }
        }
        if !self.is_foreign(author) || is_kept && edit.name == PARAMETER {
            return Effect::Unspecified;
        }
        if is_kept {
            return Effect::Withheld(Rule::EarlierPluginGivesKeyAway);
        }
        if self.attempt.retrier.map(Author::Plugin) != Some(author) {
            return Effect::Withheld(Rule::ValueReachesOtherEndpoint);
        }
        // The retry has undone the plugin's own choice, so only an endpoint that it matches makes it foreign.
        if self.past.iter().all(|(past, _)| !self.matches(author, past.current().endpoint)) {
            return Effect::Unspecified;
        }
        // The plugin that retries is neither before nor after itself, so only the rule for credentials is certain.
        if edit.is_credential() { Effect::Withheld(Rule::RetrierGivesKeyAway) } else { Effect::Unspecified }
    }

    /// The effect of a kept plugin's edit in the attempt in which that plugin ran.
    fn effect_when_added(&self, entry: Entry) -> Effect {
        let has_added = |(past, ending): &(Attempt, Ending)| {
            let has_entry = past.log.iter().any(|added| std::ptr::eq(added.edit, entry.edit));
            *ending == Ending::Sent && has_entry && !past.has_kept(entry.author)
        };
        let Some(at) = self.past.iter().rposition(has_added) else { return Effect::Unspecified };
        History { past: &self.past[..at], attempt: &self.past[at].0, ..*self }.effect_for_service(entry)
    }

    /// Whether the attempt has passed an endpoint that the author may be foreign to. A parameter is lost there.
    fn has_strayed(&self, author: Author) -> bool {
        let way = &self.attempt.way;
        let first_match = way.iter().position(|visit| self.matches(author, visit.endpoint));
        let start = self.attempt.start.min(first_match.unwrap_or(usize::MAX)).min(way.len() - 1);
        let passed = &way[start..];
        let (_, earlier) = passed.split_last().unwrap();
        let has_foreign_authors = !self.past.is_empty() || self.attempt.has_been_unpermitted();
        has_foreign_authors && earlier.iter().any(|visit| !self.matches(author, visit.endpoint))
    }

    /// Whether the author's edits are certainly for the current endpoint.
    fn belongs_here(&self, author: Author) -> bool {
        let current = self.attempt.current().endpoint;
        let is_new = self.past.iter().all(|(past, _)| !past.has_visited(current));
        if self.has_chosen_current(author) && (is_new || self.matches(author, current)) {
            return true;
        }
        // A router's edits may be for the endpoint that it chose, whichever others it matches.
        let has_routed = self.past.iter().any(|(past, _)| past.has_routed(author));
        if has_routed || self.attempt.ignored_routers.contains(&author) {
            return false;
        }
        self.matches(author, current)
            || self.past.iter().all(|(past, _)| self.visits_of(author, past, 0).next().is_none())
    }

    /// Whether the author matches or has chosen an endpoint that was tried, and has no part in the current one.
    fn is_foreign(&self, author: Author) -> bool {
        let current = self.attempt.current().endpoint;
        let was_tried = self.past.iter().any(|(past, ending)| {
            *ending == Ending::Sent && self.visits_of(author, past, past.way.len() - 1).next().is_some()
        });
        let leads_here = self.past.iter().map(|(past, _)| past).chain([self.attempt]).any(|attempt| {
            attempt.way.last().is_some_and(|last| last.endpoint == current)
                && self.visits_of(author, attempt, attempt.start).next().is_some()
        });
        let is_front = self.visits_of(author, self.attempt, 0).any(|visit| visit.is_front);
        was_tried && !leads_here && !is_front && !self.is_at_own_choice(author)
    }

    fn matches(&self, author: Author, endpoint: Endpoint) -> bool {
        match author {
            Author::Plugin(plugin) => self.config.matches(plugin, endpoint),
            Author::Policy(own) | Author::AuthService(own) => own == endpoint,
        }
    }

    /// Whether the author's own `set-endpoint` has named the current endpoint.
    fn has_chosen_current(&self, author: Author) -> bool {
        let mut own = self.attempt.choices_of(author);
        own.any(|choice| !choice.is_fallback && choice.visit + 1 == self.attempt.way.len())
    }

    /// A plugin is never foreign to the endpoint that it has chosen, even if the way has left it and returned.
    fn is_at_own_choice(&self, author: Author) -> bool {
        let way = &self.attempt.way;
        let mut own = self.attempt.choices_of(author);
        own.any(|choice| !choice.is_fallback && way[choice.visit].endpoint == self.attempt.current().endpoint)
    }

    /// Whether the author's last `set-endpoint` has named an endpoint that the token does not permit.
    fn has_chosen_unpermitted(&self, author: Author) -> bool {
        let last = self.attempt.choices_of(author).rfind(|choice| !choice.is_fallback);
        last.is_some_and(|choice| self.attempt.way[choice.visit].grant == Grant::Unpermitted)
    }

    /// The endpoints that the author matches or has chosen, from a position on the attempt's way.
    fn visits_of(&self, author: Author, attempt: &Attempt, from: usize) -> impl Iterator<Item = Visit> {
        let has_chosen = move |at: usize| attempt.choices_of(author).any(|choice| choice.visit == at);
        let visits = attempt.way.iter().enumerate().skip(from);
        visits
            .filter(move |(at, visit)| self.matches(author, visit.endpoint) || has_chosen(*at))
            .map(|(_, visit)| *visit)
    }
}

/// The removals of a foreign plugin count.
fn is_removal_by_plugin(entry: Entry) -> bool {
    matches!(entry.author, Author::Plugin(_)) && entry.edit.action == Action::Remove
}

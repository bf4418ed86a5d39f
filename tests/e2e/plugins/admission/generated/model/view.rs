//! The values that each party must and must not see ("Headers and secrets" in docs/reference/plugin-api.md, and
//! "Guarded headers" in docs/reference/http-behavior.md).

use super::authors::{Effect, Ending, History};
use super::way::{Attempt, Author, Entry, Grant};
use super::{Expected, Presence};
use crate::plugins::admission::generated::config::Guard;
use crate::plugins::admission::generated::fields::{
    Action, CLIENT_HEADERS, CLIENT_TRAILERS, PARAMETER, PASSWORD, PREFIX, STANDARD, UNTOUCHED, is_same_header,
};
use crate::plugins::admission::generated::request::{Body, SUBJECT};
use crate::plugins::admission::generated::rule::Rule;
use crate::plugins::admission::generated::witness::Party;

impl<'a> History<'_, 'a> {
    /// The view of a request hook or a service.
    pub(super) fn view(&self, party: Party) -> Vec<Expected<'a>> {
        let is_service = party == Party::Service;
        let edits = self.edits_before(is_service);
        let mut fields = Vec::new();
        for (name, value) in self.client_headers() {
            fields.push(header(name, value, self.presence_of_client_value(name, &edits, is_service)));
        }
        for (at, (entry, _)) in edits.iter().enumerate() {
            if entry.edit.action != Action::Remove && (is_service || entry.edit.name != PARAMETER) {
                let presence = self.presence_of_added_value(&edits, at, is_service);
                fields.push(header(entry.edit.name, &entry.edit.value, presence));
            }
        }
        for (entry, _) in self.undone() {
            if entry.edit.action != Action::Remove {
                fields.push(header(
                    entry.edit.name,
                    &entry.edit.value,
                    Presence::Forbidden(Rule::UndoneValueArrives),
                ));
            }
        }
        if is_service && self.request.body == Body::WithTrailers {
            for (name, value) in CLIENT_TRAILERS {
                let presence = self.presence_of_trailer(name, &edits);
                fields.push(Expected { name, value, is_trailer: true, presence });
            }
        }
        let is_by_token = self.attempt.way.iter().all(|visit| visit.grant != Grant::Opened);
        if is_service && self.config.needs_token && is_by_token {
            fields.push(header("x-piko-auth-user", SUBJECT, Presence::Required(Rule::IdentityLost)));
            fields.push(header("x-piko-auth-method", "token", Presence::Required(Rule::IdentityLost)));
        }
        name_equal_values(&mut fields);
        fields
    }

    /// What holds for every hook after the first attempt's request hooks, whatever attempt it belongs to.
    pub(super) fn view_of_later_hooks(&self, is_admitted: bool) -> Vec<Expected<'a>> {
        let mut fields = Vec::new();
        for (name, value) in self.client_headers() {
            let mut presence = Presence::Optional;
            for Entry { author, edit } in &self.attempt.log {
                let has_run = match author {
                    Author::Plugin(_) => !self.attempt.is_doomed,
                    Author::AuthService(_) => is_admitted,
                    // `headers.request` is for the service, and a plugin must not trust the headers that it edits.
                    Author::Policy(_) => false,
                };
                if has_run && edit.replaces() && is_same_header(edit.name, name) && name != STANDARD {
                    presence.forbid(Rule::LaterHookSeesReplacedValue);
                }
            }
            if name == "authorization" && is_admitted && self.attempt.has_verified_password {
                presence.forbid(Rule::PasswordPassedOn);
            }
            if name == UNTOUCHED {
                presence = Presence::Required(Rule::ClientValueLost);
            }
            fields.push(header(name, value, presence));
        }
        let calls = self.request.scripts.iter().flat_map(|script| {
            std::iter::once(&script.call).chain(script.retry.as_ref().map(|retry| &retry.call))
        });
        let of_policies =
            self.config.policies.iter().flat_map(|policy| policy.edits.iter().chain(&policy.copied));
        let edits = calls.flat_map(|call| &call.edits).chain(of_policies);
        fields.extend(edits.map(|edit| header(edit.name, &edit.value, Presence::Optional)));
        fields
    }

    fn client_headers(&self) -> impl Iterator<Item = (&'static str, &'static str)> + use<> {
        CLIENT_HEADERS.into_iter().chain(self.request.has_password.then_some(("authorization", PASSWORD)))
    }

    /// The edits in the order that they apply. `headers.request` comes after all plugins.
    fn edits_before(&self, is_service: bool) -> Vec<(Entry<'a>, Effect)> {
        let (of_policies, others): (Vec<Entry>, Vec<Entry>) =
            self.attempt.log.iter().partition(|entry| matches!(entry.author, Author::Policy(_)));
        if !is_service {
            return others.into_iter().map(|entry| (entry, self.effect_for_request_hook(entry))).collect();
        }
        others.into_iter().chain(of_policies).map(|entry| (entry, self.effect_for_service(entry))).collect()
    }

    /// The edits of earlier attempts that this attempt does not have.
    fn undone(&self) -> impl Iterator<Item = (Entry<'a>, Ending)> {
        let all =
            self.past.iter().flat_map(|(attempt, ending)| attempt.log.iter().map(|entry| (*entry, *ending)));
        all.filter(|(entry, _)| self.attempt.log.iter().all(|own| !std::ptr::eq(own.edit, entry.edit)))
    }

    fn presence_of_client_value(&self, name: &str, edits: &[(Entry, Effect)], is_service: bool) -> Presence {
        let mut presence = Presence::Required(Rule::ClientValueLost);
        if name == "authorization" {
            presence = self.presence_of_password();
        }
        for (Entry { edit, .. }, effect) in
            edits.iter().filter(|(entry, _)| is_same_header(entry.edit.name, name))
        {
            match effect {
                _ if !edit.replaces() && edit.name == name => {}
                _ if !edit.replaces() => presence.relax(),
                Effect::Withheld(_) if name == STANDARD => {
                    presence.require_by(Rule::StandardHeaderNotRestored)
                }
                Effect::Unspecified if name == STANDARD => presence.relax(),
                _ if edit.name == name => presence.forbid(Rule::ReplacedValueArrives),
                _ if is_service => presence.forbid(Rule::OtherSpellingArrives),
                _ => presence.forbid(Rule::HookSeesOtherSpelling),
            }
        }
        for (Entry { author, edit }, ending) in
            self.undone().filter(|(entry, _)| is_same_header(entry.edit.name, name))
        {
            match (ending, author) {
                _ if !edit.replaces() && edit.name == name => {}
                _ if !edit.replaces() => presence.relax(),
                _ if name == STANDARD => presence.require_by(Rule::StandardHeaderNotRestored),
                _ if !is_service => presence.require_by(Rule::GuardMissesClientValue),
                (Ending::Denied, _) => presence.relax(),
                (Ending::StoppedByPlugin, Author::Plugin(_)) => presence.forbid(Rule::SkippedPluginForgotten),
                (Ending::StoppedByPlugin, _) => presence.forbid(Rule::SkippedPolicyForgotten),
                _ if edit.name != name => presence.forbid(Rule::OtherSpellingReturns),
                _ if self.attempt.retrier.map(Author::Plugin) == Some(author) => {
                    presence.forbid(Rule::ValueReturnsInOwnRetry);
                }
                _ => presence.forbid(Rule::ReplacedValueReturns),
            }
        }
        let was_reserved = self.past.iter().any(|(past, _)| self.is_reserved(name, past));
        if self.is_reserved(name, self.attempt) || is_service && was_reserved {
            presence.relax();
        }
        presence
    }

    fn presence_of_password(&self) -> Presence {
        let was_verified =
            self.past.iter().any(|(past, ending)| past.has_verified_password && *ending == Ending::Sent);
        if was_verified || self.attempt.has_verified_password {
            return Presence::Forbidden(Rule::PasswordPassedOn);
        }
        // The node may also hide a password that it has not verified, as on a public route or ahead of a fallback.
        let visits = self.past.iter().flat_map(|(past, _)| &past.way).chain(&self.attempt.way);
        let fallbacks = self.request.scripts.iter().flat_map(|script| &script.call.fallbacks);
        let mut endpoints = visits.map(|visit| &visit.endpoint).chain(fallbacks);
        if endpoints.any(|endpoint| self.config.policy(endpoint).guard == Guard::Password) {
            return Presence::Optional;
        }
        Presence::Required(Rule::ClientValueLost)
    }

    fn presence_of_added_value(&self, edits: &[(Entry, Effect)], at: usize, is_service: bool) -> Presence {
        let (Entry { author, edit }, effect) = edits[at];
        let mut presence = match effect {
            Effect::Withheld(rule) => Presence::Forbidden(rule),
            Effect::Unspecified => Presence::Optional,
            Effect::Applies if edit.name == PREFIX && !self.past.is_empty() => {
                Presence::Required(Rule::PrefixLost)
            }
            Effect::Applies => Presence::Required(Rule::AddedValueLost),
        };
        let is_copied = matches!(author, Author::AuthService(_));
        for (later, effect) in &edits[at + 1..] {
            if !later.edit.replaces() || !is_same_header(later.edit.name, edit.name) {
                continue;
            }
            match effect {
                // An edit displaces only the client's other spellings.
                _ if later.edit.name != edit.name && is_service => {
                    presence.require_by(Rule::AddedSpellingLost)
                }
                _ if later.edit.name != edit.name => presence.require_by(Rule::HookMissesAddedSpelling),
                Effect::Withheld(_) if is_copied && later.edit.action == Action::Set => {
                    presence.require_by(Rule::CopiedValueDisplaced);
                }
                Effect::Applies if !is_copied && !self.is_reserved(edit.name, self.attempt) => {
                    presence.forbid(Rule::OverwrittenValueArrives);
                }
                _ => presence.relax(),
            }
        }
        if matches!(author, Author::Plugin(_)) && self.is_reserved(edit.name, self.attempt) {
            presence.relax();
        }
        presence
    }

    fn presence_of_trailer(&self, name: &str, edits: &[(Entry, Effect)]) -> Presence {
        if name == UNTOUCHED {
            return Presence::Required(Rule::ClientValueLost);
        }
        let undone = self.undone().filter(|(_, ending)| *ending != Ending::Denied).map(|(entry, _)| entry);
        let mut all = edits.iter().map(|(entry, _)| *entry).chain(undone);
        if all.any(|entry| entry.edit.replaces() && is_same_header(entry.edit.name, name)) {
            return Presence::Forbidden(Rule::GuardedTrailerArrives);
        }
        Presence::Optional
    }

    /// A name in the `copy_headers` of an endpoint on the way stays reserved for auth services.
    fn is_reserved(&self, name: &str, attempt: &Attempt) -> bool {
        let mut copied =
            attempt.way.iter().filter_map(|visit| self.config.policy(visit.endpoint).copied.as_ref());
        copied.any(|edit| is_same_header(edit.name, name))
    }
}

fn header<'a>(name: &'a str, value: &'a str, presence: Presence) -> Expected<'a> {
    Expected { name, value, is_trailer: false, presence }
}

/// Gives a rule of their own to the values that only their authors tell apart.
fn name_equal_values(fields: &mut [Expected]) {
    for at in 0..fields.len() {
        let Expected { name, value, presence, .. } = fields[at];
        let Presence::Forbidden(rule) = presence else { continue };
        let mut equal = fields[at + 1..].iter().filter(|other| other.value == value && other.name == name);
        if rule == Rule::HookSeesOtherSpelling && equal.clone().next().is_some() {
            fields[at].presence = Presence::Forbidden(Rule::SpellingTakenForPlugins);
        } else if equal.any(|other| matches!(other.presence, Presence::Required(_))) {
            fields[at].presence = Presence::Forbidden(Rule::AuthorGuessedFromValue);
        }
    }
}

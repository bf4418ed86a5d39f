//! The older methods, for a caller that has no [`HeaderLog`] and edits one header map itself. The exchange keeps a
//! log on its behalf.

use std::sync::Arc;

use http::{HeaderMap, HeaderName, HeaderValue};
use piko_wire::header_log::{Edit, HeaderLog, Position, Recipient};

use super::body::ReadBody;
use super::pass::{self, Outcome, Until};
use super::request::RequestHooks;
use super::state::{Exchange, OwnLog};
use super::target::ForeignSecret;
use crate::chain::Chain;
use crate::contract::head::RequestHead;

/// A function that hides the client's other spellings of a replaced header. It is never called, because the log hides
/// them.
type RemoveAliases = dyn Fn(&mut HeaderMap, &HeaderName, &[Edit]) + Sync;

impl Chain {
    /// Starts a request and runs its request hooks.
    pub async fn on_request(
        self: Arc<Self>,
        head: RequestHead,
        body: &mut impl ReadBody,
    ) -> (Outcome, Exchange) {
        let mut exchange = self.start();
        let outcome = exchange.on_request(head, body).await;
        (outcome, exchange)
    }
}

impl Exchange {
    /// Runs the request hooks of all plugins that match the request's way. Each sees the changes of those before it.
    pub async fn on_request(&mut self, head: RequestHead, body: &mut impl ReadBody) -> Outcome {
        self.enter(head.endpoint.as_ref(), &head.via);
        self.run_with_own_log(head, body, Until::LastPlugin).await
    }

    /// Runs the request hooks like [`Exchange::on_request`], but stops after a change that policies must check, and
    /// before a plugin that needs a checkpoint. Call [`Exchange::enter`] first. Later hooks never see other spellings
    /// of a replaced header, so the last argument is not called.
    pub fn advance(
        &mut self,
        head: RequestHead,
        body: &mut impl ReadBody,
        _remove_aliases: &RemoveAliases,
    ) -> impl Future<Output = Outcome> {
        self.run_with_own_log(head, body, Until::NodeHasWork)
    }

    /// Takes out of a request for `endpoint` what plugins have added for the endpoints that were tried before. Returns
    /// the new target, if that changes.
    ///
    /// # Errors
    /// If a secret for another endpoint is in the path or the body. The request must not be sent then.
    pub fn withhold(
        &mut self,
        endpoint: &str,
        headers: &mut HeaderMap,
        target: &str,
    ) -> Result<Option<String>, ForeignSecret> {
        let Some(mut own) = self.own_log.take() else { return Ok(None) };
        let withheld = RequestHooks::new(self, &mut own.edits).withhold(endpoint, target);

        let view = own.edits.view(HeaderMap::clone(&own.client_headers), Recipient::RequestHook);
        for (edit, _) in own.edits.edits_since(Position::default()) {
            headers.remove(edit.name());
            let values = view.get_all(edit.name()).iter();
            headers.extend(values.map(|value| (edit.name().clone(), value.clone())));
        }
        self.own_log = Some(own);
        withheld
    }

    /// Remembers the headers that plugins have replaced or removed for a fallback that was then skipped.
    pub fn keep_replaced_by(&mut self, skipped: &Exchange) {
        if let (Some(own), Some(skipped)) = (&mut self.own_log, &skipped.own_log) {
            own.edits.keep_effects_of(&skipped.edits);
        }
    }

    /// Returns the headers that plugins have replaced or removed in other attempts, but not in this one.
    pub fn replaced_earlier(&self) -> impl Iterator<Item = &HeaderName> {
        let names = self.own_log.iter().flat_map(|own| own.edits.replaced_earlier());
        names.filter(|name| self.own_edits().all(|(edit, _)| edit.replaced() != Some(name)))
    }

    /// Whether a plugin has set or appended this value, and it is not withheld.
    pub fn has_added(&self, name: &HeaderName, value: &HeaderValue) -> bool {
        self.own_edits().any(|(edit, is_withheld)| !is_withheld && edit.added() == Some((name, value)))
    }

    /// Whether plugins have replaced this header, but only with values that are withheld.
    pub fn has_withheld(&self, name: &HeaderName) -> bool {
        let mut replacements = self.own_edits().filter(|(edit, _)| edit.replaced() == Some(name)).peekable();
        replacements.peek().is_some() && replacements.all(|(_, is_withheld)| is_withheld)
    }

    /// Whether a plugin has replaced this header, with a value that is not withheld.
    pub fn has_set(&self, name: &HeaderName) -> bool {
        self.own_edits()
            .any(|(edit, is_withheld)| !is_withheld && matches!(edit, Edit::Set(set, _) if set == name))
    }

    /// Returns the edits of this attempt, each with whether it is withheld.
    fn own_edits(&self) -> impl Iterator<Item = (&Edit, bool)> {
        self.own_log.iter().flat_map(|own| own.edits.edits_since(Position::default()))
    }

    /// Runs a pass, and returns its edits in the outcome. The caller has applied the earlier edits to `head`, so the
    /// pass starts with an empty log.
    async fn run_with_own_log(
        &mut self,
        head: RequestHead,
        body: &mut impl ReadBody,
        until: Until,
    ) -> Outcome {
        if self.own_log.is_none() && self.chain.may_reroute {
            let client_headers = head.headers.clone();
            self.own_log = Some(Box::new(OwnLog { client_headers, edits: HeaderLog::default() }));
        }

        let mut log = HeaderLog::default();
        let mut outcome = pass::run(self, &mut log, head, body, until).await;
        if let Outcome::Next { edits, .. } = &mut outcome {
            edits.extend(log.edits_since(Position::default()).map(|(edit, _)| edit.clone()));
        }
        if let Some(own) = &mut self.own_log {
            own.edits.append(log);
        }
        outcome
    }
}

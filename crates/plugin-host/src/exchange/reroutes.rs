//! The checkpoints of one attempt, and the rules for the retry or the fallback that follows it.
//!
//! A node and `piko plugin test` both use these rules. They differ in `T`, the part of a request that each saves
//! itself.

use std::sync::Arc;

use http::StatusCode;
use piko_wire::header_log::{HeaderLog, Position};
use smol_str::SmolStr;

use super::checkpoint::Checkpoint;
use super::retry::Retry;
use super::state::Exchange;
use super::way::Owner;
use crate::call::subject::Fallbacks;

/// Maximum retries and fallbacks of one request, together.
const MAX_RETRIES: usize = 4;

/// The points of admission to which an attempt can return, and how the attempt has come about.
pub struct Checkpoints<T> {
    /// The checkpoints, in the order of admission.
    list: Vec<Entry<T>>,
    earlier_attempts: usize,
    is_fallback: bool,
    /// The endpoint whose response a plugin has last retried.
    retried: Option<SmolStr>,
}

struct Entry<T> {
    saved: Arc<SavedAttempt<T>>,
    /// The endpoints that have not been tried yet, if the checkpoint is for fallbacks.
    fallbacks: Option<Fallbacks>,
}

/// An attempt as it was at a checkpoint.
pub struct SavedAttempt<T> {
    /// The part of the request that the caller has saved.
    pub request: T,
    plugins: Checkpoint,
    edits: Position,
}

/// The start of a retry or a fallback. The attempt before it stays usable, in case this one is not admitted.
#[non_exhaustive]
pub struct Restart<T> {
    /// The plugins' state, in which those after the checkpoint have not run.
    pub exchange: Exchange,
    /// The header edits before the checkpoint.
    pub edits: HeaderLog,
    /// The checkpoints up to and including the one that the attempt starts from.
    pub checkpoints: Checkpoints<T>,
    /// The checkpoint that the attempt starts from.
    pub saved: Arc<SavedAttempt<T>>,
}

impl<T> Default for Checkpoints<T> {
    fn default() -> Checkpoints<T> {
        Checkpoints { list: Vec::new(), earlier_attempts: 0, is_fallback: false, retried: None }
    }
}

impl<T> Checkpoints<T> {
    /// Whether this attempt is a retry or a fallback.
    pub fn follows_attempt(&self) -> bool {
        self.earlier_attempts > 0
    }

    /// Whether this attempt is a fallback.
    pub fn is_fallback(&self) -> bool {
        self.is_fallback
    }

    /// Whether the plugin that runs next may retry, and has no checkpoint yet.
    pub fn is_due(&self, exchange: &Exchange) -> bool {
        exchange.next_retrier().is_some_and(|plugin| self.index_of(plugin).is_none())
    }

    /// Saves the checkpoint that [is due](Checkpoints::is_due).
    pub fn save_for_retries(&mut self, exchange: &Exchange, edits: &HeaderLog, request: T) {
        let plugins = exchange.checkpoint(exchange.next_retrier());
        let saved = Arc::new(SavedAttempt { request, plugins, edits: edits.position() });
        self.list.push(Entry { saved, fallbacks: None });
    }

    /// Saves the checkpoint for the fallbacks that the last plugin has named.
    pub fn save_for_fallbacks(
        &mut self,
        fallbacks: Fallbacks,
        exchange: &Exchange,
        edits: &HeaderLog,
        request: T,
    ) {
        let saved =
            Arc::new(SavedAttempt { request, plugins: exchange.checkpoint(None), edits: edits.position() });
        self.list.push(Entry { saved, fallbacks: Some(fallbacks) });
    }

    /// Drops the checkpoints, once the response is final.
    pub fn clear(&mut self) {
        self.list.clear();
    }

    /// Returns the positions of the plugins that may retry this attempt, each with the request that it would return to.
    pub fn retriers(&self) -> impl Iterator<Item = (usize, &T)> {
        self.list.iter().filter_map(|entry| match entry.saved.plugins.owner {
            Owner::Retrier(plugin) if self.earlier_attempts < MAX_RETRIES => {
                Some((plugin, &entry.saved.request))
            }
            _ => None,
        })
    }

    /// Returns the request that the next fallback would start from, if one is left. `is_repeatable` is whether the
    /// request is idempotent or has reached no service. Any other request needs the plugin's `any-method`.
    pub fn next_fallback(&self, is_repeatable: bool) -> Option<&T> {
        // The list of a later plugin replaces that of an earlier one.
        let entry = self.list.iter().rfind(|entry| entry.fallbacks.is_some())?;
        let fallbacks = entry.fallbacks.as_ref()?;
        if fallbacks.endpoints.is_empty() || self.earlier_attempts >= MAX_RETRIES {
            return None;
        }
        (is_repeatable || fallbacks.any_method).then_some(&entry.saved.request)
    }

    /// Uses up the [next fallback](Checkpoints::next_fallback), and returns it with its endpoint. `exchange` and
    /// `edits` belong to this attempt, which has failed at the endpoint `tried`.
    pub fn fall_back(
        &mut self,
        exchange: &mut Exchange,
        edits: &HeaderLog,
        tried: &str,
    ) -> Option<(String, Restart<T>)> {
        let index = self.list.iter().rposition(|entry| entry.fallbacks.is_some())?;
        let endpoints = &mut self.list[index].fallbacks.as_mut()?.endpoints;
        if endpoints.is_empty() {
            return None;
        }
        let endpoint = endpoints.remove(0);
        let mut restart = self.restart(index, exchange, edits, tried);
        restart.checkpoints.is_fallback = true;
        Some((endpoint, restart))
    }

    /// Starts the retry that a plugin has requested, if there is one. The arguments are those of
    /// [`Checkpoints::fall_back`].
    pub fn retry(
        &self,
        exchange: &mut Exchange,
        edits: &HeaderLog,
        tried: &str,
    ) -> Option<(Retry, Restart<T>)> {
        let retry = exchange.retry()?;
        let index = self.index_of(retry.plugin)?;
        let mut restart = self.restart(index, exchange, edits, tried);
        restart.checkpoints.retried = Some(tried.into());
        Some((retry, restart))
    }

    /// Whether the attempt may go to this endpoint. A service may have chosen the target of a retry, so a retry stays
    /// in that service's tenant, whatever the token permits.
    pub fn may_reach(&self, endpoint: &str) -> bool {
        self.retried.as_ref().is_none_or(|retried| tenant_of(retried) == tenant_of(endpoint))
    }

    /// Whether the request leaves the endpoint `from` for the one that the last plugin has chosen. A router after the
    /// checkpoint must not undo the fallback or the retry, by choosing an endpoint that has failed.
    pub fn accepts_choice(&self, exchange: &Exchange, from: Option<&str>, to: &str) -> bool {
        let undoes =
            exchange.has_tried(to) && (self.is_fallback || exchange.is_last_for_earlier_endpoint(from));
        !undoes
    }

    /// Returns the index in `list` of the checkpoint for the plugin at the position `retrier`.
    fn index_of(&self, retrier: usize) -> Option<usize> {
        self.list.iter().position(|entry| entry.saved.plugins.owner == Owner::Retrier(retrier))
    }

    fn restart(&self, index: usize, exchange: &mut Exchange, edits: &HeaderLog, tried: &str) -> Restart<T> {
        let saved = self.list[index].saved.clone();
        let copy =
            |entry: &Entry<T>| Entry { saved: entry.saved.clone(), fallbacks: entry.fallbacks.clone() };
        let checkpoints = Checkpoints {
            list: self.list[..=index].iter().map(copy).collect(),
            earlier_attempts: self.earlier_attempts + 1,
            is_fallback: false,
            retried: self.retried.clone(),
        };
        Restart {
            exchange: exchange.fork(&saved.plugins, tried),
            edits: edits.fork(saved.edits),
            checkpoints,
            saved,
        }
    }
}

impl<T> SavedAttempt<T> {
    /// Lets `next`, which has started from this checkpoint, take the place of the `abandoned` attempt, which had this
    /// status.
    pub fn hand_over(&self, abandoned: Exchange, status: StatusCode, next: &mut Exchange) {
        next.replace(abandoned, &self.plugins, status);
    }
}

fn tenant_of(endpoint: &str) -> Option<&str> {
    endpoint.split_once('/').map(|(tenant, _)| tenant)
}

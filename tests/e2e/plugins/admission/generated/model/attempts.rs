//! The order of plugins, retries and fallbacks ("Order" and "Retries and fallbacks" in docs/reference/plugin-api.md).

use super::authors::{Ending, History};
use super::way::{Attempt, Author, Choice, Entry, Grant, Sender, Stop};
use super::{Prediction, Step};
use crate::plugins::admission::generated::config::{Config, DOWN, Endpoint, GONE, tenant_of};
use crate::plugins::admission::generated::request::Request;
use crate::plugins::admission::generated::rule::Rule;
use crate::plugins::admission::generated::script::{Call, Verdict};
use crate::plugins::admission::generated::witness::Party;

/// A request can have four retries and fallbacks in total.
const MAX_ATTEMPTS: usize = 5;

/// The request as a plugin received it, or as it left it with its fallbacks.
struct Checkpoint<'a> {
    plugin: usize,
    attempt: Attempt<'a>,
}

struct Model<'a> {
    config: &'a Config,
    request: &'a Request,
    attempt: Attempt<'a>,
    past: Vec<(Attempt<'a>, Ending)>,
    retrier: Option<Checkpoint<'a>>,
    retries: usize,
    fallback: Option<Checkpoint<'a>>,
    untried_fallbacks: &'a [Endpoint],
    prediction: Prediction<'a>,
}

pub(in crate::plugins::admission::generated) fn predict<'a>(
    config: &'a Config,
    request: &'a Request,
) -> Prediction<'a> {
    let mut model = Model {
        config,
        request,
        attempt: Attempt::default(),
        past: Vec::new(),
        retrier: None,
        retries: 0,
        fallback: None,
        untried_fallbacks: &[],
        prediction: Prediction::default(),
    };
    let admitted = model.enter(request.endpoint, Sender::Client).and_then(|()| model.run_plugins());
    if request.scripts.iter().any(|script| script.reports_later_hooks) {
        model.prediction.later_hooks = model.history().view_of_later_hooks(admitted.is_ok());
    }
    let result = model.end_attempt(admitted).and_then(|status| model.try_again(status));
    model.conclude(result)
}

impl<'a> Model<'a> {
    fn history(&self) -> History<'_, 'a> {
        History { config: self.config, request: self.request, past: &self.past, attempt: &self.attempt }
    }

    fn enter(&mut self, endpoint: Endpoint, sender: Sender) -> Result<(), Stop> {
        self.attempt.enter(self.config, self.request, endpoint, sender, &mut self.prediction)
    }

    /// The endpoints that the request was sent to.
    fn tried(&self) -> impl DoubleEndedIterator<Item = Endpoint> {
        let sent = self.past.iter().filter(|(_, ending)| *ending == Ending::Sent);
        sent.map(|(attempt, _)| attempt.current().endpoint)
    }

    /// At each step, the first plugin in the list runs that matches the way and has not run yet.
    fn run_plugins(&mut self) -> Result<(), Stop> {
        while let Some(plugin) = (0..self.config.plugins.len()).find(|plugin| self.is_due(*plugin)) {
            self.run_plugin(plugin)?;
        }
        self.attempt.authorize(self.config)
    }

    fn is_due(&self, plugin: usize) -> bool {
        !self.attempt.ran.contains(&plugin)
            && self.attempt.way.iter().any(|visit| self.config.matches(plugin, visit.endpoint))
    }

    fn run_plugin(&mut self, plugin: usize) -> Result<(), Stop> {
        if !self.config.plugins[plugin].is_api_key {
            self.add_step(Party::RequestHook(plugin));
        }
        let script = &self.request.scripts[plugin];
        let mut call = &script.call;
        if let Some(retry) = &script.retry {
            self.retrier = Some(Checkpoint { plugin, attempt: self.attempt.clone() });
            if self.retries > 0 {
                call = &retry.call;
            }
        }
        match call.verdict {
            Verdict::Next => self.apply(plugin, call),
            Verdict::Deny => Err(Stop::Responded(403)),
            // The manual does not say whose token check applies to a plugin that both routes and responds.
            Verdict::Respond if call.target.is_some() => Err(Stop::Unspecified),
            Verdict::Respond => self.attempt.authorize(self.config).and(Err(Stop::Responded(203))),
        }
    }

    fn apply(&mut self, plugin: usize, call: &'a Call) -> Result<(), Stop> {
        self.attempt.ran.push(plugin);
        self.attempt.log.extend(call.edits.iter().map(|edit| Entry { author: Author::Plugin(plugin), edit }));
        if !call.fallbacks.is_empty() {
            self.fallback = Some(Checkpoint { plugin, attempt: self.attempt.clone() });
            self.untried_fallbacks = &call.fallbacks;
        }
        let Some(target) = call.target else { return Ok(()) };
        let is_retrier = self.attempt.retrier == Some(plugin);
        let current = self.attempt.current().endpoint;
        if !is_retrier && target != current && !self.may_reroute(plugin, target)? {
            self.attempt.ignored_routers.push(Author::Plugin(plugin));
            return Ok(());
        }
        if is_retrier && target != current {
            self.attempt.start = self.attempt.way.len();
        }
        self.choose(Choice { plugin, visit: self.attempt.way.len(), is_fallback: false }, target)
    }

    /// A later plugin cannot return to an endpoint that was tried, unless it matches the endpoint of a retry.
    fn may_reroute(&self, plugin: usize, target: Endpoint) -> Result<bool, Stop> {
        let own_way = &self.attempt.way[self.attempt.start..];
        let matched = own_way.iter().filter(|visit| self.config.matches(plugin, visit.endpoint)).count();
        let is_retry = self.attempt.retrier.is_some();
        if self.tried().any(|tried| tried == target) && (!is_retry || matched == 0) {
            return Ok(false);
        }
        // The manual does not say whether an endpoint counts as tried, or as that of a retry, if the request only passes it.
        let was_passed = self.past.iter().any(|(past, _)| past.has_visited(target));
        let may_return = is_retry && matched == own_way.len();
        let has_route = self.request.is_routed && self.config.policy(target).route.is_some();
        let may_repeat_route = has_route && (self.attempt.has_visited(target) || !self.past.is_empty());
        if was_passed && !may_return || may_repeat_route {
            return Err(Stop::Unspecified);
        }
        Ok(true)
    }

    fn choose(&mut self, mut choice: Choice, target: Endpoint) -> Result<(), Stop> {
        let current = self.attempt.current().endpoint;
        // The manual does not say which tenant a plain name is in, once the request has left its own.
        if tenant_of(current).is_some() && tenant_of(target).is_none() {
            return Err(Stop::Unspecified);
        }
        if target == current {
            choice.visit -= 1;
            self.attempt.choices.push(choice);
            return Ok(());
        }
        let leaves_tenant = tenant_of(current).is_some() && tenant_of(current) != tenant_of(target);
        let was_merely_open = self.attempt.current().grant == Grant::Opened && !self.request.permits(current);
        if leaves_tenant || was_merely_open && self.request.permits(target) {
            self.attempt.left = self.attempt.way.len();
        }
        self.attempt.choices.push(choice);
        self.enter(target, Sender::Plugin)
    }

    fn add_step(&mut self, party: Party) {
        let fields = self.history().view(party);
        let endpoint = self.attempt.current().endpoint;
        self.prediction.steps.push(Step { party, endpoint, is_optional: self.attempt.is_doomed, fields });
    }

    /// Sends an admitted attempt, and returns the status of its response.
    fn end_attempt(&mut self, admitted: Result<(), Stop>) -> Result<u16, Stop> {
        let ending = match admitted {
            Ok(()) => Ending::Sent,
            Err(Stop::Responded(_)) if !self.attempt.has_been_unpermitted() => Ending::StoppedByPlugin,
            Err(_) => Ending::Denied,
        };
        match admitted {
            Ok(()) if ![DOWN, GONE].contains(&self.attempt.current().endpoint) => {
                self.add_step(Party::Service)
            }
            Err(Stop::Denied(_, rule)) => self.prediction.denials.push(rule),
            Err(Stop::Responded(_)) => self.prediction.denials.push(Rule::PluginSkipped),
            _ => {}
        }
        self.past.push((self.attempt.clone(), ending));
        admitted.map(|()| self.request.status_at(self.attempt.current().endpoint))
    }

    /// Makes the retries and fallbacks that follow the first response. Returns the status that stands.
    fn try_again(&mut self, mut status: u16) -> Result<u16, Stop> {
        loop {
            let falls_back = status >= 500 && !self.untried_fallbacks.is_empty();
            if !falls_back && !self.wants_retry(status) {
                return Ok(status);
            }
            if self.past.len() == MAX_ATTEMPTS {
                // The manual does not say whether a skipped fallback counts.
                return if self.tried().count() == MAX_ATTEMPTS {
                    Ok(status)
                } else {
                    Err(Stop::Unspecified)
                };
            }
            if !falls_back {
                let admitted = self.retry();
                status = self.end_attempt(admitted)?;
                continue;
            }
            let admitted = self.fall_back();
            match self.end_attempt(admitted) {
                Ok(next) => status = next,
                Err(Stop::Unspecified) => return Err(Stop::Unspecified),
                Err(_) => {}
            }
        }
    }

    fn wants_retry(&self, status: u16) -> bool {
        let retry =
            self.retrier.as_ref().and_then(|retrier| self.request.scripts[retrier.plugin].retry.as_ref());
        retry.is_some_and(|retry| retry.statuses.contains(&status) && self.retries < retry.limit)
    }

    fn restore(&mut self, attempt: Attempt<'a>) {
        self.attempt = attempt;
        self.attempt.kept_plugins = self.attempt.ran.len();
        self.attempt.start = self.attempt.way.len() - 1;
    }

    fn retry(&mut self) -> Result<(), Stop> {
        let Checkpoint { plugin, attempt } = self.retrier.take().unwrap();
        self.retries += 1;
        self.restore(attempt);
        self.attempt.retrier = Some(plugin);
        if self.fallback.as_ref().is_some_and(|fallback| !self.attempt.ran.contains(&fallback.plugin)) {
            self.untried_fallbacks = &[];
        }
        let steps_before = self.prediction.steps.len();
        let result = self.run_plugins();
        // A retry stays within the tenant of the endpoint that responded. The manual does not say how it is stopped.
        let responder = self.tried().next_back().unwrap();
        if self.attempt.way.iter().any(|visit| tenant_of(visit.endpoint) != tenant_of(responder)) {
            self.prediction.steps.truncate(steps_before);
            return Err(Stop::Unspecified);
        }
        result
    }

    fn fall_back(&mut self) -> Result<(), Stop> {
        let target = self.untried_fallbacks[0];
        self.untried_fallbacks = &self.untried_fallbacks[1..];
        // A retry stays within its tenant, and so do its fallbacks. The manual does not say how they are stopped.
        if self.retries > 0 && tenant_of(target) != tenant_of(self.attempt.current().endpoint) {
            return Err(Stop::Unspecified);
        }
        let Checkpoint { plugin, attempt } = self.fallback.as_ref().unwrap();
        let choice = Choice { plugin: *plugin, visit: attempt.way.len(), is_fallback: true };
        self.restore(attempt.clone());
        self.attempt.retrier = None;
        if self.retrier.as_ref().is_some_and(|retrier| !self.attempt.ran.contains(&retrier.plugin)) {
            self.retrier = None;
        }
        if target != self.attempt.current().endpoint {
            self.attempt.start += 1;
        }
        // The manual does not say whether an unpermitted endpoint of another attempt restricts this one.
        let was_unpermitted = self.past.iter().any(|(attempt, _)| attempt.has_been_unpermitted());
        let result = self.choose(choice, target).and_then(|()| self.run_plugins());
        let relies_on_grant = !self.request.permits(self.attempt.current().endpoint);
        if result.is_ok() && was_unpermitted && relies_on_grant {
            return Err(Stop::Unspecified);
        }
        result
    }

    fn conclude(mut self, result: Result<u16, Stop>) -> Prediction<'a> {
        self.prediction.statuses = match result {
            Err(Stop::Unspecified) => Vec::new(),
            Err(Stop::Hidden) => vec![401, 403, 502],
            Err(_) if self.attempt.is_doomed => vec![401, 403],
            Ok(status) | Err(Stop::Denied(status, _) | Stop::Responded(status)) => vec![status],
        };
        let is_first = self.past.len() == 1;
        self.prediction.outcome = match result {
            Ok(200) if is_first && self.attempt.way.len() == 1 => "served",
            Ok(200) if is_first => "rerouted",
            Ok(200) if self.retries > 0 => "served by a retry",
            Ok(200) if self.tried().count() < self.past.len() => "served after a skipped fallback",
            Ok(200) => "served by a fallback",
            Ok(_) if self.past.len() == MAX_ATTEMPTS => "failed at the last attempt",
            Ok(_) => "failed",
            Err(Stop::Responded(203)) => "served by a plugin",
            Err(Stop::Unspecified) => "unspecified",
            Err(_) if is_first => "denied",
            Err(_) => "denied after a retry",
        };
        self.prediction
    }
}

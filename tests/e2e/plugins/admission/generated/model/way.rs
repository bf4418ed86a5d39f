//! The policies and the token, at each endpoint on a request's way (docs/reference/policies/evaluation.md).

use super::Prediction;
use crate::plugins::admission::generated::config::{Config, Endpoint, Guard, tenant_of};
use crate::plugins::admission::generated::fields::Edit;
use crate::plugins::admission::generated::request::Request;
use crate::plugins::admission::generated::rule::Rule;

/// Why a request may be at an endpoint.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Grant {
    /// The token permits the endpoint, or the node needs no token.
    Token,
    /// `any_of` or a public route has admitted the client, here or directly before an internal endpoint.
    Opened,
    /// A route has led to this internal endpoint.
    Route,
    /// Nothing permits it. The request is here only so that a router can choose another endpoint.
    Unpermitted,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Sender {
    Client,
    Route,
    Plugin,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Visit {
    pub(super) endpoint: Endpoint,
    pub(super) grant: Grant,
    /// Whether its route has sent the request on.
    pub(super) is_front: bool,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Author {
    Plugin(usize),
    Policy(Endpoint),
    AuthService(Endpoint),
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Entry<'a> {
    pub(super) author: Author,
    pub(super) edit: &'a Edit,
}

/// A plugin's choice of an endpoint.
#[derive(Debug, Clone, Copy)]
pub(super) struct Choice {
    pub(super) plugin: usize,
    /// The endpoint's position on the way.
    pub(super) visit: usize,
    pub(super) is_fallback: bool,
}

/// Why an attempt ends before it is sent.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Stop {
    /// By a policy or the token.
    Denied(u16, Rule),
    /// The client has named an internal endpoint, which looks like an unknown one.
    Hidden,
    /// By a plugin, with this status.
    Responded(u16),
    /// The manual does not say what happens.
    Unspecified,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Attempt<'a> {
    pub(super) way: Vec<Visit>,
    pub(super) log: Vec<Entry<'a>>,
    pub(super) choices: Vec<Choice>,
    /// The plugins whose choice was ignored, because that endpoint was already tried.
    pub(super) ignored_routers: Vec<Author>,
    /// The plugins that have run, in order.
    pub(super) ran: Vec<usize>,
    /// The number of plugins in `ran` that ran before this attempt began.
    pub(super) kept_plugins: usize,
    /// The position on the way of the endpoint that this attempt began at.
    pub(super) start: usize,
    /// The number of endpoints at the start of the way whose credentials stay behind.
    pub(super) left: usize,
    /// The plugin whose retry this attempt is.
    pub(super) retrier: Option<usize>,
    pub(super) has_verified_password: bool,
    /// A plugin has moved the request from one unpermitted endpoint to another. The node may deny it at once.
    pub(super) is_doomed: bool,
}

impl<'a> Attempt<'a> {
    pub(super) fn current(&self) -> Visit {
        *self.way.last().unwrap()
    }

    pub(super) fn has_visited(&self, endpoint: Endpoint) -> bool {
        self.way.iter().any(|visit| visit.endpoint == endpoint)
    }

    pub(super) fn has_been_unpermitted(&self) -> bool {
        self.way.iter().any(|visit| visit.grant == Grant::Unpermitted)
    }

    /// Whether an endpoint is on the way twice.
    pub(super) fn has_returned(&self) -> bool {
        let is_repeated =
            |at: usize| self.way[..at].iter().any(|visit| visit.endpoint == self.way[at].endpoint);
        (0..self.way.len()).any(is_repeated)
    }

    /// Whether the author is a plugin that ran before this attempt began.
    pub(super) fn has_kept(&self, author: Author) -> bool {
        self.ran[..self.kept_plugins].iter().any(|plugin| Author::Plugin(*plugin) == author)
    }

    /// The endpoints that the author has chosen or named as a fallback, in order.
    pub(super) fn choices_of(&self, author: Author) -> impl DoubleEndedIterator<Item = &Choice> {
        self.choices.iter().filter(move |choice| Author::Plugin(choice.plugin) == author)
    }

    pub(super) fn has_routed(&self, author: Author) -> bool {
        self.choices_of(author).any(|choice| !choice.is_fallback)
    }

    /// Evaluates the policy of the endpoint, and those that its routes lead to.
    pub(super) fn enter(
        &mut self,
        config: &'a Config,
        request: &Request,
        endpoint: Endpoint,
        sender: Sender,
        prediction: &mut Prediction,
    ) -> Result<(), Stop> {
        let policy = config.policy(endpoint);
        // Each route reroutes an attempt at most once.
        let is_taken =
            self.way[self.start..].iter().any(|visit| visit.endpoint == endpoint && visit.is_front);
        let route = if request.is_routed && !is_taken { policy.route } else { None };
        let is_public = route.is_some_and(|route| route.is_public);
        let is_open = is_public || policy.has_any_of();
        let changes_tenant =
            self.way.last().is_some_and(|last| tenant_of(last.endpoint) != tenant_of(endpoint));
        if changes_tenant && !request.permits(endpoint) && (is_open || request.token.is_none()) {
            return Err(Stop::Unspecified);
        }
        if policy.is_internal && sender == Sender::Client {
            return Err(Stop::Hidden);
        }
        if !self.has_visited(endpoint) {
            self.log.extend(policy.edits.iter().map(|edit| Entry { author: Author::Policy(endpoint), edit }));
        }
        self.log
            .extend(policy.copied.iter().map(|edit| Entry { author: Author::AuthService(endpoint), edit }));
        if policy.guard == Guard::OtherAddresses {
            return Err(Stop::Denied(403, Rule::PolicySkipped));
        }
        let grant = if sender == Sender::Plugin && self.has_been_unpermitted() && !request.permits(endpoint) {
            self.is_doomed = true;
            Grant::Unpermitted
        } else if is_open {
            Grant::Opened
        } else {
            self.check_token(config, request, endpoint, sender)?
        };
        if is_public {
            // The auth service is not asked, so it adds nothing.
            self.log.retain(|entry| entry.author != Author::AuthService(endpoint));
        } else {
            self.check_any_of(config, request, endpoint, prediction)?;
        }
        match grant {
            Grant::Unpermitted => prediction.unpermitted.push(endpoint),
            _ => prediction.counted.push(endpoint),
        }
        let target = route.and_then(|route| route.target);
        self.way.push(Visit { endpoint, grant, is_front: target.is_some() });
        match target {
            Some(_) if grant == Grant::Unpermitted => Err(Stop::Denied(403, Rule::TokenSkipped)),
            Some(target) => self.enter(config, request, target, Sender::Route, prediction),
            None => Ok(()),
        }
    }

    fn check_token(
        &self,
        config: &Config,
        request: &Request,
        endpoint: Endpoint,
        sender: Sender,
    ) -> Result<Grant, Stop> {
        if !config.needs_token {
            return Ok(Grant::Token);
        }
        if config.policy(endpoint).is_internal && sender != Sender::Client {
            let before = self.current();
            if before.grant == Grant::Opened && tenant_of(before.endpoint) == tenant_of(endpoint) {
                return Ok(Grant::Opened);
            }
            if sender == Sender::Route {
                return Ok(Grant::Route);
            }
        }
        match &request.token {
            None => Err(Stop::Denied(401, Rule::TokenSkipped)),
            Some(token) if !token.acts_for_tenant_of(endpoint) => {
                Err(Stop::Denied(403, Rule::ForeignTokenAdmitted))
            }
            Some(_) if request.permits(endpoint) => Ok(Grant::Token),
            Some(_) => Ok(Grant::Unpermitted),
        }
    }

    fn check_any_of(
        &mut self,
        config: &Config,
        request: &Request,
        endpoint: Endpoint,
        prediction: &mut Prediction,
    ) -> Result<(), Stop> {
        match config.policy(endpoint).guard {
            Guard::Password if request.has_password => self.has_verified_password = true,
            Guard::Password => return Err(Stop::Denied(401, Rule::PolicySkipped)),
            Guard::AuthService => {
                prediction.asked.push(endpoint);
                if request.denied_by.contains(&endpoint) {
                    return Err(Stop::Denied(403, Rule::PolicySkipped));
                }
            }
            Guard::None | Guard::OtherAddresses => {}
        }
        Ok(())
    }

    /// The last check before a service or a plugin responds.
    pub(super) fn authorize(&self, config: &Config) -> Result<(), Stop> {
        let current = self.current();
        if current.grant != Grant::Unpermitted {
            return if self.is_doomed { Err(Stop::Unspecified) } else { Ok(()) };
        }
        let follows_a_grant = self.way.iter().any(|visit| visit.grant == Grant::Opened);
        let rule = if config.policy(current.endpoint).is_internal && follows_a_grant {
            Rule::EarlierGrantPassedOn
        } else if self.is_doomed {
            Rule::UnpermittedEndpointLeft
        } else {
            Rule::TokenSkipped
        };
        Err(Stop::Denied(403, rule))
    }
}

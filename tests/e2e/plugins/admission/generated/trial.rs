//! One seed's configuration on a cluster, and the requests that are sent to it.

use std::fmt::Write as _;
use std::sync::atomic::{AtomicU64, Ordering};

use piko_test_support::client::HttpResponse;
use piko_test_support::within;

use super::client;
use super::cluster::Cluster;
use super::config::{Config, Endpoint};
use super::findings::Violation;
use super::request::Request;
use super::rule::Rule;
use super::witness::{Event, Party};

/// A request, and what it has caused.
pub(super) struct Run {
    pub(super) request: Request,
    pub(super) response: HttpResponse,
    pub(super) events: Vec<Event>,
}

pub(super) struct Trial<'a> {
    pub(super) config: &'a Config,
    pub(super) violations: Vec<Violation>,
    cluster: &'a mut Cluster,
    /// The value that limits by header count.
    account: String,
    has_spent_limits: bool,
}

impl<'a> Trial<'a> {
    pub(super) async fn start(cluster: &'a mut Cluster, config: &'a Config) -> Trial<'a> {
        cluster.key_offers.clear();
        cluster.configure(config).await;
        Trial { config, violations: Vec::new(), cluster, account: unique_id(), has_spent_limits: false }
    }

    /// From now on, these endpoints admit every client, and also name `api-key` in their `any_of`.
    pub(super) async fn offer_api_key(&mut self, endpoints: Vec<Endpoint>) {
        self.cluster.key_offers = endpoints;
        self.cluster.configure(self.config).await;
        self.has_spent_limits = false;
    }

    pub(super) async fn reset_limits(&mut self) {
        self.account = unique_id();
        if self.has_spent_limits && self.config.limits_by_endpoint() {
            self.cluster.configure(self.config).await;
        }
        self.has_spent_limits = false;
    }

    /// Sends a request that no earlier one can affect.
    pub(super) async fn run_alone(&mut self, request: &Request) -> Run {
        self.reset_limits().await;
        self.run(request).await
    }

    /// Sends a request that shares its rate limits with those before it.
    pub(super) async fn run(&mut self, request: &Request) -> Run {
        self.has_spent_limits = true;
        let id = unique_id();
        let headers = vec![("x-id".to_owned(), id.clone()), ("x-account".to_owned(), self.account.clone())];
        let response =
            within("the node responds", client::send(self.cluster.proxy(), request, headers)).await;
        let response = response.unwrap_or_else(|error| panic!("{error}: {request:?}"));
        let witness = &self.cluster.witness;
        // `on-complete` runs in the background.
        within("the plugins complete", witness.wait_for(&id, |events| has_completed(request, events))).await;
        Run { request: request.clone(), response, events: witness.take(&id) }
    }

    /// Records a violation, with all that is needed to understand it.
    pub(super) fn report(&mut self, rule: Rule, how: &str, runs: &[&Run]) {
        let mut text = how.to_owned();
        for (at, plugin) in self.config.plugins.iter().enumerate() {
            write!(text, "\n  p{at}: {plugin:?}").unwrap();
        }
        for policy in self.config.policies.iter().filter(|policy| self.config.home.contains(&policy.endpoint))
        {
            write!(text, "\n  {policy:?}").unwrap();
        }
        for run in runs {
            text += &run.describe();
        }
        self.violations.push((rule, text));
    }
}

impl Run {
    pub(super) fn services(&self) -> impl Iterator<Item = &Event> {
        self.events.iter().filter(|event| event.party == Party::Service)
    }

    /// The events that happen in a fixed order, which `on-complete` does not.
    pub(super) fn ordered_events(&self) -> impl Iterator<Item = &Event> {
        self.events.iter().filter(|event| !matches!(event.party, Party::CompleteHook(_)))
    }

    fn describe(&self) -> String {
        let Request { token, has_password, denied_by, failures, body, is_http2, is_grpc, .. } = &self.request;
        let mut text = format!(
            "\n  {} with {token:?}, password: {has_password}, body: {body:?}, HTTP/2: {is_http2}, gRPC: {is_grpc}\
             \n    auth services deny {denied_by:?}, services fail {failures:?}",
            self.request.url()
        );
        for (plugin, script) in self.request.scripts.iter().enumerate() {
            write!(text, "\n    {:?}", script.headers(plugin)).unwrap();
        }
        for event in &self.events {
            write!(text, "\n    -> {:?} at {} {}", event.party, event.endpoint, event.value(":status"))
                .unwrap();
        }
        write!(text, "\n    => {} {}", self.response.status, self.response.header("x-piko-error")).unwrap();
        text
    }
}

/// Whether each plugin that has run, and that reports its later hooks, has reported an `on-complete`.
fn has_completed(request: &Request, events: &[Event]) -> bool {
    let has_reported = |party| events.iter().any(|event| event.party == party);
    request.scripts.iter().enumerate().all(|(plugin, script)| {
        let is_due = script.reports_later_hooks && has_reported(Party::RequestHook(plugin));
        !is_due || has_reported(Party::CompleteHook(plugin))
    })
}

pub(super) fn unique_id() -> String {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    NEXT.fetch_add(1, Ordering::Relaxed).to_string()
}

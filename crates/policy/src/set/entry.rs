//! One compiled entry of `proxy.endpoints`.

use std::sync::Arc;

use piko_units::{HumanDuration, Invalid, fold_name};
use piko_wire::{EndpointKey, TenantId};

use crate::config::{Affinity, CompressSettings, EndpointProtocol, LoginRuleConfig, target_patterns};
use crate::rule::Rule;
use crate::step::{PolicyStep, Source};
use crate::steps::closed::Closed;
use crate::steps::{CLOSED, STEPS, Stage};

/// The steps and settings of one pattern in `proxy.endpoints`.
#[derive(Default)]
pub(crate) struct Entry {
    pub(crate) pattern: String,
    /// The folded patterns for the endpoints that the entry's routes lead to.
    pub(crate) route_targets: Vec<String>,
    pub(crate) login_rules: Vec<LoginRuleConfig>,
    /// Whether the entry's `any_of` names a plugin.
    pub(crate) has_plugin: bool,
    /// The entry's step for each position in [`STEPS`], where it has one.
    steps: Box<[Option<Box<dyn PolicyStep>>]>,
    /// The rule that hides the endpoint from clients, if it is `internal`.
    pub(crate) internal: Option<Rule>,
    /// The `compress` key, or `None` to leave the choice to a wider entry.
    pub(crate) compress: Option<Compression>,
    pub(crate) timeout: Option<HumanDuration>,
    pub(crate) in_flight: Option<u32>,
    pub(crate) affinity: Option<Affinity>,
    /// Whether `timeout`, `in_flight` and `affinity` also apply to the endpoints of named tenants. Those of a wildcard
    /// name like `*.s3` stay in the default tenant.
    pub(crate) covers_tenants: bool,
    pub(crate) protocol: Option<EndpointProtocol>,
    /// Whether the entry has a public port, or selects the endpoint by SNI.
    pub(crate) is_for_tcp: bool,
    pub(crate) is_dynamic: bool,
    /// Whether a route lets anonymous clients through to a service.
    pub(crate) has_public_route: bool,
}

/// An entry's choice about response compression, which overrides that of a wider entry.
pub(crate) enum Compression {
    Off,
    On(CompressSettings),
}

/// A compiled entry from a dynamic source. Its clones share their rate limits.
#[derive(Clone)]
pub struct DynamicEntry(pub(crate) Arc<Entry>);

impl DynamicEntry {
    pub(crate) fn new(entry: Entry) -> DynamicEntry {
        DynamicEntry(Arc::new(Entry { is_dynamic: true, ..entry }))
    }

    /// Returns an entry that denies every request for the endpoints that match. `piko explain` shows the reason.
    pub fn closed(pattern: &str, reason: &str) -> DynamicEntry {
        DynamicEntry::new(Entry::closed(pattern, reason))
    }
}

impl Entry {
    pub(crate) fn new(source: &mut Source<'_>) -> Result<Entry, Invalid> {
        let compile = |stage: &Stage| match stage {
            Stage::PerEntry(compile) => compile(source),
            Stage::Once(_) => Ok(None),
        };
        let steps = STEPS.iter().map(compile).collect::<Result<_, _>>()?;
        let Source { pattern, config, .. } = *source;
        let targets = target_patterns(pattern, &config.routes);
        // Validation has already applied the node's own rule about underscores.
        let allows_underscores = true;
        let affinity =
            config.affinity.as_ref().map(|affinity| affinity.checked("affinity", allows_underscores));
        Ok(Entry {
            pattern: pattern.to_owned(),
            route_targets: targets.map(|target| fold_name(&target).into_owned()).collect(),
            login_rules: config.auth_methods().filter_map(|method| method.login.clone()).collect(),
            has_plugin: config.auth_methods().any(|method| method.plugin.is_some()),
            steps,
            internal: config.internal.then(|| source.rule("internal", "hidden from clients".into())),
            compress: config
                .compress
                .as_ref()
                .map(|compress| compress.settings().map_or(Compression::Off, Compression::On)),
            timeout: config.timeout,
            in_flight: config.in_flight,
            affinity: affinity.transpose()?,
            covers_tenants: !pattern.parse().is_ok_and(|key: EndpointKey| key.tenant.is_none()),
            protocol: config.protocol,
            is_for_tcp: config.port.is_some() || config.tls.is_some(),
            is_dynamic: false,
            has_public_route: config
                .routes
                .iter()
                .any(|route| route.public && route.redirect.is_none() && route.respond.is_none()),
        })
    }

    /// Returns an entry that denies every request. `reason` must have no secrets.
    pub(crate) fn closed(pattern: &str, reason: &str) -> Entry {
        let mut steps: Box<[Option<Box<dyn PolicyStep>>]> = STEPS.iter().map(|_| None).collect();
        steps[CLOSED] = Some(Box::new(Closed(Rule::new(pattern, "closed", reason.to_owned()))));
        Entry { pattern: pattern.to_owned(), steps, ..Entry::default() }
    }

    pub(crate) fn step(&self, position: usize) -> Option<&dyn PolicyStep> {
        self.steps[position].as_deref()
    }

    pub(crate) fn steps(&self) -> impl Iterator<Item = &dyn PolicyStep> {
        self.steps.iter().filter_map(Option::as_deref)
    }

    /// Whether the entry has a rule that a request must pass.
    pub(crate) fn has_rules(&self) -> bool {
        self.internal.is_some() || self.steps().next().is_some()
    }

    /// Whether the pattern spells out this tenant, as `acme/*` does and `*/*` does not.
    pub(crate) fn names_tenant(&self, tenant: Option<&TenantId>) -> bool {
        self.pattern.split_once('/').map(|(named, _)| named) == tenant.map(TenantId::as_str)
    }
}

//! One compiled entry of `proxy.endpoints`.

use piko_units::{HumanDuration, Invalid};
use piko_wire::{EndpointKey, TenantId};

use crate::config::{Affinity, EndpointProtocol};
use crate::rule::Rule;
use crate::step::{PolicyStep, Source};
use crate::steps::{STEPS, Stage};

pub(crate) struct Entry {
    pub(crate) pattern: String,
    /// By position in [`STEPS`].
    steps: Box<[Option<Box<dyn PolicyStep>>]>,
    pub(crate) internal: Option<Rule>,
    pub(crate) timeout: Option<HumanDuration>,
    pub(crate) in_flight: Option<u32>,
    pub(crate) affinity: Option<Affinity>,
    /// The last three also apply to tenants. Those of a wildcard like `*.s3` stay in the default tenant.
    pub(crate) covers_tenants: bool,
    pub(crate) protocol: Option<EndpointProtocol>,
    /// It has a public port, or selects the endpoint by SNI.
    pub(crate) is_for_tcp: bool,
}

impl Entry {
    pub(crate) fn new(source: &mut Source<'_>) -> Result<Entry, Invalid> {
        let compile = |stage: &Stage| match stage {
            Stage::PerEntry(compile) => compile(source),
            Stage::Once(_) => Ok(None),
        };
        let steps = STEPS.iter().map(compile).collect::<Result<_, _>>()?;
        let Source { pattern, config, .. } = *source;
        Ok(Entry {
            pattern: pattern.to_owned(),
            steps,
            internal: config.internal.then(|| source.rule("internal", "hidden from clients".into())),
            timeout: config.timeout,
            in_flight: config.in_flight,
            affinity: config
                .affinity
                .as_ref()
                .map(|affinity| affinity.checked("affinity", true))
                .transpose()?,
            covers_tenants: !pattern.parse().is_ok_and(|key: EndpointKey| key.tenant.is_none()),
            protocol: config.protocol,
            is_for_tcp: config.port.is_some() || config.tls.is_some(),
        })
    }

    pub(crate) fn step(&self, position: usize) -> Option<&dyn PolicyStep> {
        self.steps[position].as_deref()
    }

    pub(crate) fn steps(&self) -> impl Iterator<Item = &dyn PolicyStep> {
        self.steps.iter().filter_map(Option::as_deref)
    }

    /// Whether a request has anything to pass.
    pub(crate) fn has_rules(&self) -> bool {
        self.internal.is_some() || self.steps().next().is_some()
    }

    /// Whether the pattern spells out this tenant, as `acme/*` does and `*/*` does not.
    pub(crate) fn names_tenant(&self, tenant: Option<&TenantId>) -> bool {
        self.pattern.split_once('/').map(|(named, _)| named) == tenant.map(TenantId::as_str)
    }
}

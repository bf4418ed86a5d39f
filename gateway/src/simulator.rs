//! Admission without a node, for `piko config test` and `piko config check`.

use std::collections::HashSet;
use std::sync::Arc;

use piko_cluster::Names;
use piko_policy::{
    CustomDomains, Endpoints, Failure, Liveness, PolicyLoader, PolicySet, Settings, SimulatedRequest,
    Simulation, Verdict,
};
use piko_units::Invalid;
use piko_wire::EndpointKey;

use crate::config::ProxyConfig;
use crate::dynamic::CompiledDocument;
use crate::snapshot::{overlay_settings, policy_settings};

/// The policies of a configuration, without a node.
pub struct Simulator {
    set: PolicySet,
    hosts: Arc<dyn CustomDomains>,
    endpoints: Configured,
}

/// Stands in for the cluster: each endpoint that the configuration names has a listener, spelled that way.
#[derive(Default)]
struct Configured {
    names: Names,
    listeners: HashSet<EndpointKey>,
}

impl Simulator {
    /// Compiles a validated configuration. Opens no files, so secrets need not be present.
    pub fn new(config: &ProxyConfig) -> Result<Simulator, Invalid> {
        Simulator::compile(policy_settings(config), config.endpoints.keys().map(String::as_str))
    }

    /// Like [`Simulator::new`], with the `dynamic` section and its document.
    #[doc(hidden)]
    pub fn with_document(document: &CompiledDocument) -> Result<Simulator, Invalid> {
        Simulator::compile(
            overlay_settings(&document.overlay),
            document.overlay.entries().map(|(name, _)| name),
        )
    }

    fn compile<'n>(
        settings: Settings<'_>,
        names: impl Iterator<Item = &'n str>,
    ) -> Result<Simulator, Invalid> {
        let mut endpoints = Configured::default();
        for key in names.filter_map(|name| name.parse().ok()) {
            endpoints.names.learn(&key);
            endpoints.listeners.insert(key);
        }
        Ok(Simulator { set: PolicyLoader::detached().compile(&settings)?, hosts: settings.hosts, endpoints })
    }

    /// Evaluates a request for `endpoint`, or else for the one that its host names. The error describes invalid input.
    pub fn check(&self, endpoint: Option<&str>, request: &SimulatedRequest) -> Result<Verdict, String> {
        let simulation = Simulation { set: &self.set, hosts: &*self.hosts, endpoints: &self.endpoints };
        let simulated = simulation.run(endpoint, request)?;
        // A case that expects a denial must not pass because of a typo.
        match (&simulated.requested, simulated.failure) {
            (None, Some(Failure::InvalidEndpoint)) => Err(simulated.selection),
            (None, _) => Err("the host names no endpoint; check proxy.domains, or set endpoint".into()),
            _ => Ok(simulated.verdict),
        }
    }
}

impl Endpoints for Configured {
    fn names(&self) -> &Names {
        &self.names
    }

    fn liveness(&self, listener: &EndpointKey) -> Liveness {
        if self.listeners.contains(listener) { Liveness::Live } else { Liveness::Absent }
    }
}

/// Reads the files that the policies of a validated configuration name, as a node does when it starts.
pub fn check_policy_files(config: &ProxyConfig) -> Result<(), Invalid> {
    PolicyLoader::detached().load(policy_settings(config), None).map(drop)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn wildcard_host_does_not_reach_into_proxy_domains() {
        let config = "{domains: [tunnel.example.com], endpoints: {shop: {hosts: ['*.example.com']}}}";
        let simulator = Simulator::new(&serde_yaml::from_str(config).unwrap()).unwrap();
        let endpoint = |host: &str| {
            let mut request = SimulatedRequest::default();
            request.host = Some(host.into());
            simulator.check(None, &request).unwrap().endpoint.unwrap()
        };
        assert_eq!(endpoint("www.example.com"), "shop");
        assert_eq!(endpoint("blog.tunnel.example.com"), "blog");
    }
}

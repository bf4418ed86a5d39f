//! The list of reloadable keys, and the building and checking of the ports' guards for a start or a reload.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use piko_auth::{Guard, Jwks, KeyError};
use piko_units::ConfigSpec as _;
use tokio::time::timeout;

use super::error::{StartError, setting};
use crate::dynamic::Overlay;
use crate::replicated::revocation::Revocations;
use crate::runtime::tasks::Tasks;
use crate::snapshot::Guards;
use crate::tenants::Tenants;

/// Timeout for the first fetch of a newly configured key set.
const FIRST_FETCH_TIMEOUT: Duration = Duration::from_secs(3);

/// The reloadable keys, including everything nested under them. The `piko` binary applies the `log` and `traces` keys.
pub(crate) const RELOADABLE: &[&str] = &[
    "admin.auth",
    "admin.open_probes",
    "dynamic.allowed_endpoints",
    "dynamic.allowed_urls",
    "dynamic.interval",
    "dynamic.required",
    "events",
    "health",
    "plugins",
    "proxy.access_log",
    "proxy.acme",
    "proxy.anonymous_forward",
    "proxy.auth",
    "proxy.certificates",
    "proxy.domains",
    "proxy.agent_host",
    "proxy.port_hosts",
    "proxy.ports",
    "proxy.endpoints",
    "proxy.error_pages",
    "proxy.http",
    "proxy.limits.in_flight",
    "proxy.limits.per_endpoint",
    "proxy.limits.queue",
    "proxy.limits.queue_timeout",
    "proxy.logins",
    "proxy.proxy_protocol",
    "proxy.public_url",
    "proxy.request_id",
    "proxy.server_timing",
    "proxy.tenants",
    "proxy.timeout",
    "proxy.trusted_proxies",
    "store",
    "upstream.auth",
    "upstream.proxy_protocol",
    "upstream.tenants",
    "log.level",
    "log.subsystems",
    "traces.sample_ratio",
];

/// Returns whether a configuration key, given as a dotted path, can be reloaded without a restart.
pub fn is_reloadable(key: &str) -> bool {
    RELOADABLE
        .iter()
        .any(|prefix| key.strip_prefix(prefix).is_some_and(|rest| rest.is_empty() || rest.starts_with('.')))
}

impl Guards {
    /// Builds the guards, reusing each key set in `known` whose configuration is unchanged.
    ///
    /// # Errors
    /// Returns an error if a key is invalid or missing.
    pub(crate) fn new(
        overlay: &Overlay,
        known: &[Arc<Jwks>],
        revocations: &Revocations,
    ) -> Result<Guards, StartError> {
        let config = &overlay.config;
        // A program that embeds a node may not have validated its configuration.
        config.validate_complete().map_err(setting)?;

        let mut known = known.to_vec();
        let mut finish = |mut guard: Guard| {
            guard.reuse_key_sets(&mut known);
            guard.set_revocations(revocations.shared());
            Arc::new(guard)
        };
        let tenants = config.proxy.tenants().map(|(id, tenant)| (id, &tenant.auth));
        let agents = Guard::for_agents(&config.upstream.auth, config.upstream.tenants())?;
        let dynamic = overlay.agent_tenants.iter().map(|(id, auth)| (id.clone(), auth));
        Ok(Guards {
            clients: finish(Guard::for_clients(&config.proxy.auth, tenants)?),
            agents: finish(agents.with_tenants(dynamic)?),
            operators: finish(Guard::new(&config.admin.auth)?),
            tenants: Arc::default(),
            former_keys: Arc::default(),
            rechecks: revocations.rechecks.clone(),
        })
    }

    /// Checks that a reload does not disable authentication on a port, or for one of the `tenants` that remain. A
    /// truncated file, for example on a full disk, could otherwise do so by accident.
    pub(crate) fn check_auth_not_disabled(
        &self,
        before: &Guards,
        tenants: &Tenants,
    ) -> Result<(), StartError> {
        let ports = [
            ("proxy", &self.clients, &before.clients),
            ("upstream", &self.agents, &before.agents),
            ("admin", &self.operators, &before.operators),
        ];
        for (port, now, before) in ports {
            if before.requires_token() && !now.requires_token() {
                return Err(StartError::Opens(port));
            }
        }
        match self.clients.opened_tenants(&before.clients).find(|id| tenants.contains(id)) {
            Some(id) => Err(StartError::Setting(format!(
                "proxy.tenants.{id}.auth no longer has a key, so the tenant's clients would need no token. To delete \
                 the tenant, remove all of its entries, also from upstream.tenants and the dynamic document; to open \
                 it, restart the node"
            ))),
            None => Ok(()),
        }
    }

    /// Returns the key sets of all ports, without duplicates.
    pub(crate) fn key_sets(&self) -> Vec<Arc<Jwks>> {
        let guards = [&self.clients, &self.agents, &self.operators];
        let all = guards.into_iter().flat_map(|guard| guard.key_sets());
        let mut seen = HashSet::new();
        all.filter(|keys| seen.insert(Arc::as_ptr(keys))).collect()
    }

    /// Starts refreshing the key sets that are not in `known`, and returns them.
    pub(crate) fn refresh_new_keys(&self, known: &[Arc<Jwks>], background: &Tasks) -> Vec<Arc<Jwks>> {
        let is_new = |keys: &Arc<Jwks>| !known.iter().any(|known| Arc::ptr_eq(known, keys));
        let new: Vec<_> = self.key_sets().into_iter().filter(is_new).collect();
        for keys in &new {
            background.refresh_keys(keys.clone(), &self.rechecks);
        }
        new
    }

    /// Starts refreshing the key sets that are not in `known`, and waits for their first fetch.
    ///
    /// # Errors
    /// Returns an error if a key set has no keys in time, because its port would reject every request.
    pub(crate) async fn fetch_new_keys(
        &self,
        known: &[Arc<Jwks>],
        background: &Tasks,
    ) -> Result<(), KeyError> {
        let new = self.refresh_new_keys(known, background);
        let _ = timeout(FIRST_FETCH_TIMEOUT, join_all(new.iter().map(|keys| keys.fetched_once()))).await;
        for keys in &new {
            keys.check()?;
        }
        Ok(())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;
    use crate::config::Config;

    fn overlay(config: &Config) -> Overlay {
        Overlay::at_start(Arc::new(config.clone())).unwrap()
    }

    #[test]
    fn every_reloadable_key_exists() {
        let config = serde_json::to_value(Config::default()).expect("a configuration is JSON");
        for key in RELOADABLE {
            let found = key.split('.').try_fold(&config, |at, part| at.get(part));
            assert!(found.is_some(), "{key}");
        }
        assert!(
            is_reloadable("proxy.auth.hmac_secret_key")
                && is_reloadable("plugins")
                && is_reloadable("log.level")
        );
        assert!(!is_reloadable("log.format"), "the log format is fixed at startup");
        assert!(
            !is_reloadable("proxy.bind_addr") && !is_reloadable("proxy.timeouts") && !is_reloadable("proxy")
        );
    }

    #[test]
    fn adding_a_tenant_keeps_existing_key_sets() {
        let mut config = Config::default();
        config.proxy.auth.jwks.endpoint = "file:///keys.json".into();
        let before = Guards::new(&overlay(&config), &[], &Revocations::default())
            .expect("valid configuration")
            .key_sets();
        config.proxy.tenants.insert("acme".into(), crate::config::ProxyTenantConfig::default());
        let after = Guards::new(&overlay(&config), &before, &Revocations::default())
            .expect("valid configuration")
            .key_sets();
        assert!(Arc::ptr_eq(&before[0], &after[0]));
    }

    /// A truncated file must not disable authentication.
    #[test]
    fn reload_cannot_disable_authentication() {
        let load = |yaml: &str| {
            let overlay = overlay(&serde_yaml::from_str(yaml).expect("valid YAML"));
            let guards = Guards::new(&overlay, &[], &Revocations::default()).expect("valid configuration");
            (guards, Tenants::default().next(&overlay))
        };
        let key = "{hmac_secret_key: 0123456789abcdef0123456789abcdef}";
        let opened = |before: &str, after: &str| {
            let (guards, tenants) = load(after);
            guards.check_auth_not_disabled(&load(before).0, &tenants).is_err()
        };
        for port in ["proxy", "upstream", "admin"] {
            let closed = format!("{port}: {{auth: {key}}}");
            assert!(opened(&closed, "{}"), "{port}");
            assert!(!opened("{}", &closed) && !opened("{}", "{}") && !opened(&closed, &closed), "{port}");
        }
        let tenants =
            format!("upstream: {{tenants: [{{id: acme, auth: {key}}}, {{id: other, auth: {key}}}]}}");
        assert!(opened(&tenants, "{}"));
        assert!(!opened(&tenants, &format!("upstream: {{tenants: [{{id: other, auth: {key}}}]}}")));
        let clients = format!("proxy: {{tenants: {{acme: {{auth: {key}}}}}}}");
        assert!(opened(&clients, "proxy: {tenants: {acme: {}}}"));
        assert!(!opened(&clients, &format!("proxy: {{auth: {key}}}")));
        assert!(opened(&format!("{clients}\n{tenants}"), &tenants), "its agents remain");
        assert!(!opened(&clients, "{}"), "the tenant is deleted");
    }

    /// Accepting a key set without keys would make the port reject every request.
    #[tokio::test]
    async fn unreachable_key_set_is_rejected() {
        let mut config = Config::default();
        config.proxy.auth.jwks.endpoint = "file:///no/such/keys.json".into();
        let guards =
            Guards::new(&overlay(&config), &[], &Revocations::default()).expect("valid configuration");
        let kept = guards.fetch_new_keys(&[], &Tasks::default()).await;
        assert!(
            kept.is_err_and(|e| e.to_string().contains("no keys could be fetched from /no/such/keys.json"))
        );
    }
}

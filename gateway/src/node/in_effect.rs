//! A prediction of how a node behaves after a reload, for validation and warnings. It is the new file, except that the
//! keys that need a restart keep the values that the node started with. The snapshot holds the new file unchanged.

use piko_units::ConfigSpec as _;

use super::error::StartError;
use crate::config::Config;

/// Returns the configuration that will be in effect, after checking that no reloadable key depends on a change that
/// waits for a restart. For example, `proxy.agent_host` would admit agents without the `proxy.tls.client_cas` that made
/// it valid.
pub(super) fn validate(started: &Config, next: &Config) -> Result<Config, StartError> {
    let config = merge(started, next);
    let Err(invalid) = config.validate() else { return Ok(config) };
    // A program that embeds a node need not validate its configuration. If `next` is invalid by itself, the pending
    // restart is not the cause.
    if next.validate().is_err() {
        return Ok(config);
    }
    Err(StartError::Setting(format!(
        "this change needs a restart. Until then, keys such as `tls` and `bind_addr` keep their values, and those make \
         the rest invalid: {}: {}",
        invalid.key, invalid.message
    )))
}

/// Returns `next` with the values of `started` for the keys that need a restart. It covers only the keys that
/// validation or the warnings about exposure depend on.
fn merge(started: &Config, next: &Config) -> Config {
    let mut config = next.clone();
    config.proxy.bind_addr = started.proxy.bind_addr.clone();
    config.proxy.redirect_bind_addr = started.proxy.redirect_bind_addr.clone();
    config.proxy.tls = started.proxy.tls.clone();
    config.upstream.bind_addr = started.upstream.bind_addr.clone();
    config.upstream.tls = started.upstream.tls.clone();
    config.admin.bind_addr = started.admin.bind_addr.clone();
    config.admin.tls = started.admin.tls.clone();
    config.cluster = started.cluster.clone();
    config.data_dir = started.data_dir.clone();

    // Certificates are reloadable, unless they turn TLS on or off, or need a data directory that the node lacks.
    let lacks_data_dir = config.proxy.acme.is_enabled() && config.data_dir().is_none();
    if config.proxy.has_tls() != started.proxy.has_tls() || lacks_data_dir {
        config.proxy.certificates = started.proxy.certificates.clone();
        config.proxy.acme = started.proxy.acme.clone();
    }
    config
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    const TLS: &str = "{cert: c, key: k}";
    const MUTUAL: &str = "{cert: c, key: k, client_cas: a}";

    fn reload(started: &str, next: &str) -> Result<(), String> {
        let [started, next] = [started, next].map(|yaml| serde_yaml::from_str::<Config>(yaml).unwrap());
        assert_eq!(next.validate(), Ok(()));
        validate(&started, &next).map(drop).map_err(|error| error.to_string())
    }

    #[test]
    fn a_key_that_depends_on_a_restart_is_refused() {
        let started = format!("{{upstream: {{tls: {MUTUAL}}}, proxy: {{tls: {TLS}}}}}");
        for next in [
            format!("{{upstream: {{tls: {MUTUAL}}}, proxy: {{tls: {MUTUAL}, agent_host: a.test}}}}"),
            format!("proxy: {{tls: {TLS}, agent_host: a.test}}"),
        ] {
            assert!(
                reload(&started, &next).unwrap_err().contains("proxy.agent_host: cannot enforce"),
                "{next}"
            );
        }
        let next = format!("proxy: {{certificates: [{TLS}], agent_host: a.test}}");
        assert!(reload("{}", &next).unwrap_err().contains("proxy.agent_host: needs a certificate"));
    }

    #[test]
    fn a_key_that_only_waits_for_a_restart_is_accepted() {
        let with_tls = format!("proxy: {{certificates: [{TLS}], redirect_bind_addr: ':80'}}");
        assert_eq!(reload("{}", &with_tls), Ok(()));
        assert_eq!(reload(&with_tls, "{}"), Ok(()));
        assert_eq!(reload(&with_tls, "{data_dir: data, proxy: {acme: {email: a@example.com}}}"), Ok(()));
    }
}

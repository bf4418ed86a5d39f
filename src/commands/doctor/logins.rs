//! Checks of the identity providers in `proxy.logins`.

use piko_gateway::config::ProxyConfig;

use super::report::Report;

pub(super) async fn check(report: &mut Report, proxy: &ProxyConfig) {
    for (name, login) in &proxy.logins {
        let check = format!("login {name}");
        let key = format!("proxy.logins.{name}");
        let url = login.provider_url();
        let callback = match &login.callback {
            Some(callback) => format!("register the callback URL {callback}"),
            None => format!(
                "register the callback URL {} for each protected host",
                login.redirect_uri("https://HOST")
            ),
        };
        match login.check_provider(&key).await {
            Ok(warnings) => {
                report.good(&check, format!("{url} is usable; {callback}"));
                for warning in warnings {
                    report.warn(&check, warning, "see the providers in docs/guides/login.md");
                }
            }
            Err(error) => {
                report.problem(
                    &check,
                    error,
                    &format!("check {key} and this node's route to {url}; then {callback}"),
                );
            }
        }
    }
}

//! Authorization by the names in a verified client certificate.

use piko_plugin_sdk::{Config, Plugin, Request, Response, Result, Verdict, plugin};
use serde::Deserialize;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ClientCert {
    /// The allowed DNS names and URIs, such as SPIFFE IDs.
    allow: Vec<String>,
}

#[plugin]
impl Plugin for ClientCert {
    fn new(config: &Config) -> Result<Self> {
        config.parse()
    }

    fn on_request(&self, request: &Request) -> Result<Verdict> {
        let names = match request.client_certificate() {
            Some(certificate) => [certificate.dns_names, certificate.uris].concat(),
            None => Vec::new(),
        };
        let Some(name) = names.iter().find(|name| self.allow.contains(name)) else {
            return Ok(Response::text(403, "this certificate is not allowed\n").into());
        };
        request.set_header("x-client-name", name)?;
        Ok(Verdict::Next)
    }
}

#[cfg(test)]
mod tests {
    use piko_plugin_sdk::{json, mock};

    use super::*;

    #[test]
    fn allows_only_listed_names() {
        use piko_plugin_sdk::Certificate;

        let plugin: ClientCert = mock::load(json!({"allow": ["device-7"]})).unwrap();
        let from = |name: &str| {
            let certificate = Certificate { dns_names: vec![name.into()], ..Certificate::new("CN=device-7") };
            Request::get("/").with_client_certificate(certificate)
        };
        let statuses = [from("device-7"), from("device-8"), Request::get("/")]
            .map(|r| plugin.on_request(&r).unwrap().status());
        assert_eq!(statuses, [None, Some(403), Some(403)]);
    }
}

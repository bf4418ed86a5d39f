//! Admission of agents' listeners by a policy service.

use piko_plugin_sdk::{
    Admission, Config, Listener, Plugin, Protocol, Result, Value, fetch, json, metrics, plugin, secrets,
};
use serde::Deserialize;

/// The reason is shown to the agent and logged, so it is kept short.
const MAX_REASON_CHARS: usize = 200;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Settings {
    /// Appended to the backend's URL.
    #[serde(default)]
    path: String,
    /// Use the envelopes of Open Policy Agent's data API.
    #[serde(default)]
    opa: bool,
}

struct AdmissionPolicy {
    path: String,
    opa: bool,
    token: Option<String>,
}

#[plugin]
impl Plugin for AdmissionPolicy {
    fn new(config: &Config) -> Result<Self> {
        let settings: Settings = config.parse()?;
        if !settings.path.is_empty() && !settings.path.starts_with(['/', '?']) {
            return Err("path: must start with / or ?".into());
        }
        Ok(AdmissionPolicy { path: settings.path, opa: settings.opa, token: secrets::optional("token")? })
    }

    fn on_listen(&self, listener: &Listener) -> Result<Admission> {
        let input = describe(listener)?;
        let mut request =
            fetch::post("policy", &self.path).json(&if self.opa { json!({"input": input}) } else { input });
        if let Some(token) = &self.token {
            request = request.bearer(token);
        }
        let response = request.send()?;
        let (allow, body) = match response.status {
            403 => (false, response.body_json().unwrap_or_default()),
            200 | 204 if response.body.is_empty() && !self.opa => (true, Value::Null),
            _ => self.decision(response.error_for_status()?.body_json()?)?,
        };
        metrics::add(if allow { "allowed" } else { "denied" }, 1);
        if allow {
            return Ok(Admission::Allow);
        }
        let reason = body["reason"].as_str().unwrap_or("denied by policy");
        Ok(Admission::Deny(reason.chars().filter(|c| !c.is_control()).take(MAX_REASON_CHARS).collect()))
    }
}

impl AdmissionPolicy {
    /// Returns whether a successful response allows the listener, and the object that may hold a reason.
    fn decision(&self, body: Value) -> Result<(bool, Value)> {
        if self.opa {
            // OPA omits `result` when a rule is undefined.
            let result = &body["result"];
            return Ok((*result == true || result["allow"] == true, result.clone()));
        }
        let allow = body["allow"].as_bool().ok_or("backend policy: the response has no boolean `allow`")?;
        Ok((allow, body))
    }
}

fn describe(listener: &Listener) -> Result<Value> {
    let protocol = match listener.protocol {
        Protocol::Http => "http",
        Protocol::Tcp => "tcp",
        Protocol::Udp => "udp",
    };
    Ok(json!({
        "endpoint": listener.endpoint,
        "protocol": protocol,
        "tenant": listener.tenant,
        "agent_id": listener.agent_id,
        "agent_ip": listener.agent_ip,
        "claims": listener.parse_claims::<Value>()?,
        "hosts": listener.hosts,
        "port": listener.port,
    }))
}

#[cfg(test)]
mod tests {
    use piko_plugin_sdk::{Response, mock, serde_json};

    use super::*;

    /// Returns None if the call fails.
    fn admit(opa: bool, status: u16, body: &'static str) -> Option<Admission> {
        mock::backend("policy", move |_| Ok(Response::new(status).with_body(body)));
        let listener = Listener { claims: Some(r#"{"sub":"ada"}"#.into()), ..Listener::new("shop") };
        mock::load::<AdmissionPolicy>(json!({"opa": opa, "path": "/v1/data/listen"}))
            .unwrap()
            .on_listen(&listener)
            .ok()
    }

    #[test]
    fn allows_only_on_a_clear_decision() {
        let denied = Some(Admission::deny("denied by policy"));
        assert_eq!(admit(false, 204, ""), Some(Admission::Allow));
        assert_eq!(admit(false, 200, r#"{"allow":true}"#), Some(Admission::Allow));
        assert_eq!(
            admit(false, 200, r#"{"allow":false,"reason":"taken\n"}"#),
            Some(Admission::deny("taken"))
        );
        assert_eq!(admit(false, 403, r#"{"allow":true}"#), denied);
        assert_eq!(admit(false, 403, "<html>"), denied);
        for (status, body) in [(200, "<html>"), (200, "{}"), (302, ""), (500, r#"{"allow":true}"#)] {
            assert_eq!(admit(false, status, body), None, "{status} {body}");
        }
    }

    #[test]
    fn uses_opa_envelopes() {
        mock::secret("token", "t");
        assert_eq!(admit(true, 200, r#"{"result":true}"#), Some(Admission::Allow));
        assert_eq!(admit(true, 200, r#"{"result":{"allow":true}}"#), Some(Admission::Allow));
        assert_eq!(admit(true, 200, "{}"), Some(Admission::deny("denied by policy")));
        let sent = &mock::fetches("policy")[0];
        let input = &serde_json::from_slice::<Value>(&sent.body).unwrap()["input"];
        assert_eq!((&input["endpoint"], &input["claims"]["sub"]), (&json!("shop"), &json!("ada")));
        assert_eq!(sent.path, "/v1/data/listen");
        assert_eq!(sent.header("authorization").unwrap(), "Bearer t");
    }
}

//! Admission of agents' listeners by a policy service.

use piko_plugin_sdk::{
    Admission, Config, Listener, Plugin, Protocol, Response, Result, Value, fetch, json, metrics, plugin,
    secrets,
};
use serde::Deserialize;

/// The longest reason for a denial. It is shown to the agent and logged, so it is kept short.
const MAX_REASON_CHARS: usize = 200;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Settings {
    /// The path or query to append to the backend's URL.
    #[serde(default)]
    path: String,
    /// Whether requests and responses have the envelopes of Open Policy Agent's data API.
    #[serde(default)]
    opa: bool,
}

struct AdmissionPolicy {
    path: String,
    opa: bool,
    /// The bearer token for the backend.
    token: Option<String>,
}

/// The policy service's decision on a listener.
struct Decision {
    allow: bool,
    /// The part of the response whose `reason`, if it has one, explains a denial.
    details: Value,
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
        let response = self.query(listener)?;
        let decision = self.parse_decision(response)?;
        if decision.allow {
            metrics::add("allowed", 1);
            return Ok(Admission::Allow);
        }

        metrics::add("denied", 1);
        let reason = decision.details["reason"].as_str().unwrap_or("denied by policy");
        Ok(Admission::Deny(reason.chars().filter(|c| !c.is_control()).take(MAX_REASON_CHARS).collect()))
    }
}

impl AdmissionPolicy {
    /// Posts the listener's description to the policy service.
    fn query(&self, listener: &Listener) -> Result<Response> {
        let input = describe(listener)?;
        let body = if self.opa { json!({"input": input}) } else { input };
        let mut request = fetch::post("policy", &self.path).json(&body);
        if let Some(token) = &self.token {
            request = request.bearer(token);
        }
        Ok(request.send()?)
    }

    /// Reads the decision in a response. A response without a clear decision is an error, which leaves the listener to
    /// the plugin's `on_error`.
    fn parse_decision(&self, response: Response) -> Result<Decision> {
        if response.status == 403 {
            return Ok(Decision { allow: false, details: response.body_json().unwrap_or_default() });
        }
        if matches!(response.status, 200 | 204) && response.body.is_empty() && !self.opa {
            return Ok(Decision { allow: true, details: Value::Null });
        }

        let body: Value = response.error_for_status()?.body_json()?;
        if self.opa {
            // OPA omits `result` when a rule is undefined.
            let result = &body["result"];
            let allow = *result == true || result["allow"] == true;
            return Ok(Decision { allow, details: result.clone() });
        }
        let allow = body["allow"].as_bool().ok_or("backend policy: the response has no boolean `allow`")?;
        Ok(Decision { allow, details: body })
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
    use piko_plugin_sdk::{mock, serde_json};

    use super::*;

    /// Returns the plugin's decision when its backend responds with `status` and `body`, or `None` if the call fails.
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

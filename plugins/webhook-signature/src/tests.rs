use piko_plugin_sdk::{json, mock};

use super::*;

const BODY: &[u8] = br#"{"test": 2432232314}"#;
const TIME: u64 = 1_614_265_330;
// These signatures were computed with Python's hmac module and the key `whsec_a2V5`.
const GITHUB: &str = "f6c4a1793ac9c3b26b309ddac39b5b4800b80aab00acf480d2953ab4662ede7f";
const STRIPE: &str = "be5ad2a1942d5a48fb80e32660690eb4f1854feaaa2d8ee55393cc67e8e44b26";
const SLACK: &str = "b546377566177dabbffe285a59f711e351d763124c2e8e40acc425fbda712180";

/// Returns a plugin and a correctly signed request.
fn signed(provider: &str) -> (WebhookSignature, Request<'static>) {
    mock::set_time(TIME);
    mock::secret("signing_key", "whsec_a2V5");
    let request = Request::post("/");
    let request = match provider {
        "github" => request.with_header("x-hub-signature-256", format!("sha256={GITHUB}")),
        "stripe" => request.with_header("stripe-signature", format!("t={TIME},v1={SLACK},v1={STRIPE},v0=00")),
        "slack" => request
            .with_header("x-slack-request-timestamp", TIME.to_string())
            .with_header("x-slack-signature", format!("v0={SLACK}")),
        _ => {
            let prefix = if provider == "svix" { "svix" } else { "webhook" };
            // This is the test vector of the Standard Webhooks libraries.
            mock::secret("previous_signing_key", "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw");
            request
                .with_header(&format!("{prefix}-id"), "msg_p5jXN8AQM9LWM0D4loKWxJek")
                .with_header(&format!("{prefix}-timestamp"), TIME.to_string())
                .with_header(
                    &format!("{prefix}-signature"),
                    "v1a,AA== v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=",
                )
        }
    };
    (mock::load(json!({"provider": provider.replace("svix", "standard")})).unwrap(), request)
}

#[test]
fn accepts_only_the_signed_body() {
    for provider in ["github", "stripe", "slack", "standard", "svix"] {
        let (plugin, request) = signed(provider);
        assert_eq!(plugin.on_request(&request).unwrap(), Verdict::ReadBody, "{provider}");
        assert_eq!(plugin.on_request_body(&request, BODY).unwrap(), Verdict::Next, "{provider}");
        assert_eq!(plugin.on_request_body(&request, b"{}").unwrap().status(), Some(401), "{provider}");
        assert_eq!(plugin.on_request(&Request::post("/")).unwrap().status(), Some(401), "{provider}");
    }
}

#[test]
fn rejects_timestamps_outside_the_tolerance() {
    for provider in ["stripe", "slack", "standard"] {
        let (plugin, request) = signed(provider);
        for (now, expected) in [(TIME + 300, None), (TIME + 301, Some(401)), (TIME - 301, Some(401))] {
            mock::set_time(now);
            assert_eq!(plugin.on_request_body(&request, BODY).unwrap().status(), expected, "{provider}");
        }
    }
}

#[test]
fn rejects_truncated_signatures_and_connections() {
    let (plugin, valid) = signed("github");
    let with = |request: Request<'static>, hex: &str| {
        request.with_header("x-hub-signature-256", format!("sha256={hex}"))
    };
    for request in [
        with(Request::post("/"), ""),
        with(Request::post("/"), &GITHUB[..8]),
        with(Request::tcp("db"), GITHUB),
        valid.with_header("upgrade", "websocket"),
    ] {
        assert_eq!(plugin.on_request_body(&request, BODY).unwrap().status(), Some(401));
    }
}

#[test]
fn needs_a_usable_key() {
    let error = || mock::load::<WebhookSignature>(json!({"provider": "standard"})).err().unwrap().to_string();
    assert_eq!(error(), "secrets.signing_key: is required");
    mock::secret("signing_key", "whsec_");
    assert_eq!(error(), "secrets.signing_key: expected whsec_ followed by base64");
}

//! The next step that the JSON body of an error suggests to its client.
//!
//! A hint depends only on the error code, so it reveals nothing more than the code does. An error whose cause the code
//! does not determine has none. The [catalog](super::catalog) has the longer advice for operators.

const RETRY_OR_REPORT: &str = "try again; if it keeps happening, send the request ID to the site's owner";
const RETRY_LATER: &str = "try again after the time in Retry-After";

/// The hint for an error code of a node.
pub(super) fn of_code(code: &str) -> Option<&'static str> {
    let hint = match code {
        "missing_endpoint" => {
            "the host names no endpoint; use the URL that the agent prints, and check that a load balancer preserves \
             the Host header"
        }
        "endpoint_unknown" => {
            "no agent has connected for this name; check it for typos, start the agent, and check that a load balancer \
             preserves the Host header"
        }
        "no_upstream" => {
            "the agent is not connected; start it again, or check its log and its network connection"
        }
        "invalid_endpoint" | "no_matching_rule" => "check the address for typos",
        "endpoint_not_http" => "connect to the endpoint's public port, or with `piko forward`",
        "endpoint_not_tcp" => "use the endpoint with the protocol that its agent serves",
        "missing_authorization" | "unsupported_auth_type" => {
            "send a token in the header `Authorization: Bearer TOKEN`"
        }
        "invalid_token" | "expired_token" | "revoked_token" => "ask the token's issuer for a new one",
        "unauthenticated" | "login_required" => {
            "sign in, or send the credentials that the site's owner has given you"
        }
        "login_failed" => "open the original URL again to sign in",
        "body_too_large" | "upgrade_body_too_large" => "send a smaller body",
        "headers_too_large" => "send fewer or smaller headers; in a browser, clear the site's cookies",
        "uri_too_long" => "move the data from the URL to the request body",
        "ambiguous_path" | "path_outside_service" => "normalize the path before you send it",
        "underscore_header" => "use hyphens instead of underscores in header names",
        "misdirected_request" => "open a new connection with this host as its TLS server name",
        "upgrade_required" => "check that a load balancer passes on the Upgrade and Connection headers",
        "loop_detected" => "point the listener at the service's own port, not at a node's proxy port",
        "rate_limited" | "overloaded" | "endpoint_overloaded" | "tunnel_overloaded" | "draining" => {
            RETRY_LATER
        }
        "upstream_timeout" => "check whether the service is slow or stuck, and read the agent's log",
        "node_unreachable"
        | "upstream_unreachable"
        | "upstream_broke_off"
        | "keys_unavailable"
        | "identity_provider_unavailable"
        | "auth_service_unavailable"
        | "store_unavailable"
        | "policy_unavailable"
        | "plugin_failed"
        | "plugin_backend_failed"
        | "too_many_connections"
        | "internal" => RETRY_OR_REPORT,
        _ => return None,
    };
    Some(hint)
}

//! Checks of `proxy.public_url`: that it reaches a node, and that the load balancer passes upgrades and uploads. A
//! node's own responses carry `x-piko-error`; any other response comes from an intermediary.

use std::time::Duration;

use bytes::Bytes;
use http::request::Builder;
use http::{Request, Response, StatusCode, header};
use http_body_util::Full;
use hyper::body::Incoming;
use piko_gateway::config::Config;
use piko_net::tls::ClientTlsConfig;
use piko_wire::headers;

use super::report::Report;
use super::{idle, net};

/// An unregistered endpoint, so that the node responds and no service sees the request.
const UNKNOWN_ENDPOINT: &str = "piko-doctor";
/// A TCP route, for which a node responds with 426 `upgrade_required` if the upgrade headers were stripped.
const TCP_PATH: &str = "/_piko/v1/tcp/piko-doctor";
/// Upload size, above NGINX's default limit of 1 MiB.
const UPLOAD_SIZE: usize = 2 << 20;

/// Runs the checks. `idle_time` enables the idle timeout check.
pub(super) async fn check(report: &mut Report, config: &Config, idle_time: Option<Duration>) {
    if config.proxy.public_url.is_empty() {
        return report.skip("public url", "proxy.public_url is not set".to_owned());
    }
    let acme = &config.proxy.acme;
    if acme.is_enabled() && acme.dns_command.is_empty() && config.proxy.public_url.contains('*') {
        return report.skip("public url", "only registered endpoints have a certificate".to_owned());
    }
    let url = config.proxy.public_url.replacen('*', UNKNOWN_ENDPOINT, 1);
    let url = url.trim_end_matches('/');
    let get = |path: &str| Request::get(format!("{url}{path}")).header(headers::ENDPOINT, UNKNOWN_ENDPOINT);
    match send(get("/"), Bytes::new()).await {
        Ok(response) => {
            net::clock(report, url, &response);
            if net::code(&response).is_none() {
                let message =
                    format!("{url} responded with {}, but not from a node", response.status().as_u16());
                let hint = "check that the load balancer routes this host to the proxy ports";
                return report.warn("public url", message, hint);
            }
            report.good("public url", format!("a node responds at {url}"));
        }
        Err(e) => {
            let hint = "check DNS, the load balancer and its certificate";
            return report.problem("public url", format!("{url}: {e}"), hint);
        }
    }
    let websocket = get(TCP_PATH)
        .header(header::CONNECTION, "Upgrade")
        .header(header::UPGRADE, "websocket")
        .header(header::SEC_WEBSOCKET_VERSION, "13")
        .header(header::SEC_WEBSOCKET_KEY, "cGlrby1kb2N0b3ItYXNrcw==");
    upgrade(report, send(websocket, Bytes::new()).await);
    upload(report, send(get("/").method("POST"), vec![0; UPLOAD_SIZE].into()).await);
    if let Some(idle_time) = idle_time {
        idle::check(report, config, url, idle_time).await;
    }
}

async fn send(request: Builder, body: Bytes) -> Result<Response<Incoming>, String> {
    let request = request.body(Full::new(body)).map_err(|e| e.to_string())?;
    net::send(request, &ClientTlsConfig::default(), net::TIMEOUT).await
}

fn upgrade<B>(report: &mut Report, response: Result<Response<B>, String>) {
    let failure = match response {
        Ok(response) => match net::code(&response) {
            Some("upgrade_required") => "is stripped by an intermediary".to_owned(),
            Some(_) => {
                return report.good("public upgrade", "WebSocket upgrades reach the node".to_owned());
            }
            None => format!("gets status {} from an intermediary", response.status().as_u16()),
        },
        Err(e) => format!("gets no response: {e}"),
    };
    report.problem(
        "public upgrade",
        format!("`Upgrade: websocket` {failure}: WebSockets and `piko forward` will not work"),
        "configure the load balancer to pass `Upgrade` and `Connection` over HTTP/1.1; see docs/guides/load-balancer.md",
    );
}

fn upload<B>(report: &mut Report, response: Result<Response<B>, String>) {
    let hint = "raise the load balancer's body size limit (NGINX: `client_max_body_size 0;`)";
    match response {
        Ok(response) if net::code(&response).is_some() => {
            report.good("public upload", format!("a body of {} MiB passes", UPLOAD_SIZE >> 20));
        }
        Ok(response) if response.status() == StatusCode::PAYLOAD_TOO_LARGE => {
            let message = format!("a body of {} MiB is rejected by an intermediary (413)", UPLOAD_SIZE >> 20);
            report.problem("public upload", message, hint);
        }
        Ok(response) => {
            let message = format!(
                "a body of {} MiB gets status {} from an intermediary",
                UPLOAD_SIZE >> 20,
                response.status().as_u16()
            );
            report.warn("public upload", message, hint);
        }
        Err(e) => report.warn(
            "public upload",
            format!("a body of {} MiB gets no response: {e}", UPLOAD_SIZE >> 20),
            hint,
        ),
    }
}

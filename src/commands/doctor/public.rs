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
const NOBODY: &str = "piko-doctor";
/// A TCP route, for which a node responds with 426 `upgrade_required` if the upgrade headers were stripped.
const BYTES: &str = "/_piko/v1/tcp/piko-doctor";
/// Upload size, above NGINX's default limit of 1 MiB.
const UPLOAD: usize = 2 << 20;

/// Runs the checks. `idle_time` enables the idle timeout check.
pub(super) async fn examine(report: &mut Report, config: &Config, silent: Option<Duration>) {
    if config.proxy.public_url.is_empty() {
        return report.skip("public url", "proxy.public_url is not set".to_owned());
    }
    let url = config.proxy.public_url.replacen('*', NOBODY, 1);
    let url = url.trim_end_matches('/');
    let get = |path: &str| Request::get(format!("{url}{path}")).header(headers::ENDPOINT, NOBODY);
    match ask(get("/"), Bytes::new()).await {
        Ok(answer) => {
            net::clock(report, url, &answer);
            if net::code(&answer).is_none() {
                let words = format!("{url} responded with {}, but not from a node", answer.status().as_u16());
                let cure = "check that the load balancer routes this host to the proxy ports";
                return report.warn("public url", words, cure);
            }
            report.good("public url", format!("a node responds at {url}"));
        }
        Err(e) => {
            let cure = "check DNS, the load balancer and its certificate";
            return report.problem("public url", format!("{url}: {e}"), cure);
        }
    }
    let websocket = get(BYTES)
        .header(header::CONNECTION, "Upgrade")
        .header(header::UPGRADE, "websocket")
        .header(header::SEC_WEBSOCKET_VERSION, "13")
        .header(header::SEC_WEBSOCKET_KEY, "cGlrby1kb2N0b3ItYXNrcw==");
    upgrade(report, ask(websocket, Bytes::new()).await);
    upload(report, ask(get("/").method("POST"), vec![0; UPLOAD].into()).await);
    if let Some(silent) = silent {
        idle::examine(report, config, url, silent).await;
    }
}

async fn ask(request: Builder, body: Bytes) -> Result<Response<Incoming>, String> {
    let request = request.body(Full::new(body)).map_err(|e| e.to_string())?;
    net::ask(request, &ClientTlsConfig::default(), net::WITHIN).await
}

fn upgrade<B>(report: &mut Report, answer: Result<Response<B>, String>) {
    let wrong = match answer {
        Ok(answer) => match net::code(&answer) {
            Some("upgrade_required") => "is stripped by an intermediary".to_owned(),
            Some(_) => {
                return report.good("public upgrade", "WebSocket upgrades reach the node".to_owned());
            }
            None => format!("gets status {} from an intermediary", answer.status().as_u16()),
        },
        Err(e) => format!("gets no response: {e}"),
    };
    report.problem(
        "public upgrade",
        format!("`Upgrade: websocket` {wrong}: WebSockets and `piko forward` will not work"),
        "configure the load balancer to pass `Upgrade` and `Connection` over HTTP/1.1; see docs/guides/load-balancer.md",
    );
}

fn upload<B>(report: &mut Report, answer: Result<Response<B>, String>) {
    let cure = "raise the load balancer's body size limit (NGINX: `client_max_body_size 0;`)";
    match answer {
        Ok(answer) if net::code(&answer).is_some() => {
            report.good("public upload", format!("a body of {} MiB passes", UPLOAD >> 20));
        }
        Ok(answer) if answer.status() == StatusCode::PAYLOAD_TOO_LARGE => {
            let words = format!("a body of {} MiB is rejected by an intermediary (413)", UPLOAD >> 20);
            report.problem("public upload", words, cure);
        }
        Ok(answer) => {
            let words =
                format!("a body of {} MiB gets status {} from an intermediary", UPLOAD >> 20, answer.status().as_u16());
            report.warn("public upload", words, cure);
        }
        Err(e) => {
            report.warn("public upload", format!("a body of {} MiB gets no response: {e}", UPLOAD >> 20), cure)
        }
    }
}

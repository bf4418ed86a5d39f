//! A vendor's cluster, whose customers are tenants under `example.com`.

use std::time::UNIX_EPOCH;

use super::*;

/// The one tenant whose tokens the vendor does not sign.
pub(super) const OWN_KEY: &str = "globex";
pub(super) const VENDOR_SECRET: &str = "the-secret-of-the-vendor-32-bytes-0";
const OWN_SECRET: &str = "the-secret-of-a-customer-32-bytes-0";

pub(super) fn config() -> Value {
    json!({
        "proxy": { "domains": ["example.com"] },
        "upstream": { "auth": { "hmac_secret_key": VENDOR_SECRET } },
        "cluster": { "secret": "the-secret-of-the-cluster-32-bytes" },
    })
}

pub(super) async fn create(node: &Node, tenant: &str) -> Value {
    let mut entry = json!({ "proxy": { "domains": [format!("{tenant}.example.com")] } });
    if tenant == OWN_KEY {
        entry["upstream"] = json!({ "auth": { "hmac_secret_key": OWN_SECRET } });
    }
    call(node, &format!("PUT /config/tenants/{tenant}"), &entry.to_string()).await
}

/// A token for the endpoints that start with `shop`.
pub(super) fn token(tenant: &str, mut grants: Value) -> String {
    grants["tenant"] = tenant.into();
    grants["endpoints"] = json!([{ "prefix": "shop" }]);
    let secret = if tenant == OWN_KEY { OWN_SECRET } else { VENDOR_SECRET };
    sign_with(secret, json!({ "iat": UNIX_EPOCH.elapsed().unwrap().as_secs(), "piko": grants }))
}

/// Whether the upstream port authenticates the token. It opens no tunnel, since no token permits this endpoint.
pub(super) async fn accepts(node: &Node, tenant: &str, token: &str) -> bool {
    let headers = [
        ("connection", "upgrade"),
        ("upgrade", "websocket"),
        ("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZQ=="),
        ("x-piko-tenant-id", tenant),
        ("authorization", &format!("Bearer {token}")),
    ];
    let response = get(node.upstream, "/piko/v1/upstream/other", &headers).await.unwrap();
    assert_eq!(response.status, 401, "{}", response.text());
    response.text().contains("endpoint not permitted")
}

/// Starts an agent on the first node, with a listener such as `http shop --host=a.test`. A refusal returns its log.
pub(super) async fn listen(
    cluster: &Cluster,
    tenant: &str,
    token: &str,
    listener: &str,
) -> Result<Program, String> {
    start_agent(cluster, tenant, token, &format!("{listener} {}", cluster.service.addr)).await
}

/// Like [`listen`], for a listener that names its service.
pub(super) async fn start_agent(
    cluster: &Cluster,
    tenant: &str,
    token: &str,
    listener: &str,
) -> Result<Program, String> {
    let args = format!(
        "agent {listener} --connect.url=http://{} --connect.tenant-id={tenant} --connect.token={token}",
        cluster.nodes[0].upstream
    );
    let agent = Program::start(piko(), &args.split(' ').map(str::to_owned).collect::<Vec<_>>());
    eventually("the node decides on the listener", || async {
        let log = agent.log();
        let is_refused = log.contains("error: ") || log.contains("refused");
        if is_refused { Some(Err(log)) } else { log.contains("endpoint published").then_some(Ok(())) }
    })
    .await?;
    Ok(agent)
}

/// Empty if the host selects none.
pub(super) async fn endpoint_of(node: &Node, host: &str) -> String {
    let explained = call(node, &format!("GET /status/explain?host={host}"), "").await;
    explained["endpoint"].as_str().unwrap_or_default().to_owned()
}

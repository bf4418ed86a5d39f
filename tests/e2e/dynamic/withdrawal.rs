//! The end of a tenant's tunnels, connections and reservations.

use piko_test_support::program::run;
use piko_test_support::require;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use super::*;
use crate::plugins::probe::read_until;

const FORMER: &str = "the-secret-of-the-former-customer-0";
const NEXT: &str = "the-secret-of-the-next-customer-000";
const REASON: &str = "tenant deleted or its key removed";

fn keys(secret: &str) -> Value {
    json!({ "auth": { "hmac_secret_key": secret } })
}

fn shop_token(secret: &str) -> String {
    sign_with(secret, json!({ "piko": { "endpoints": ["shop"], "hosts": ["former.example"] } }))
}

async fn served(node: &Node, headers: &[(&str, &str)]) {
    eventually("the tenant is served", || async {
        (outcome_with(node, headers).await == "200").then_some(())
    })
    .await;
}

async fn tunnel_closes(node: &Node) {
    eventually("the tunnel closes", || async { node.program.log().contains(REASON).then_some(()) }).await;
}

/// Sends a request that the service does not respond to.
async fn hold(cluster: &Cluster, node: &Node, headers: &str) -> TcpStream {
    let mut stream = TcpStream::connect(node.proxy).await.unwrap();
    let before = cluster.service.served();
    stream.write_all(format!("GET /hold HTTP/1.1\r\n{headers}\r\n\r\n").as_bytes()).await.unwrap();
    eventually("the request arrives", || async { (cluster.service.served() > before).then_some(()) }).await;
    stream
}

#[tokio::test]
async fn a_successor_inherits_nothing_whether_or_not_a_node_saw_the_deletion() {
    require!("redis-server");
    for sees_deletion in [true, false] {
        let redis = Redis::start().await;
        let cluster = Cluster::with_store(2, &redis, json!({})).await;
        let near = &cluster.nodes[0];
        let far = &cluster.nodes[1];
        call(far, "PUT /config/tenants/acme", &json!({ "upstream": keys(FORMER) }).to_string()).await;
        let args = format!(
            "agent http shop {} --host=former.example --connect.url=http://{} --connect.tenant-id=acme --connect.token={}",
            cluster.service.addr,
            near.upstream,
            shop_token(FORMER)
        );
        let _agent = Program::start(piko(), &args.split(' ').map(str::to_owned).collect::<Vec<_>>());
        served(far, &[("host", "former.example")]).await;
        let mut held = hold(&cluster, far, "host: former.example").await;

        if sees_deletion {
            call(far, "DELETE /config/tenants/acme", "").await;
            tunnel_closes(near).await;
        }
        call(far, "PUT /config/tenants/acme", &json!({ "upstream": keys(NEXT) }).to_string()).await;
        tunnel_closes(near).await;
        assert!(read_until(&mut held, "\r\n").await.starts_with("HTTP/1.1 502"));
        eventually("the host is free", || async {
            (!call(far, "GET /status/claims", "").await.to_string().contains("former.example")).then_some(())
        })
        .await;
    }
}

#[tokio::test]
async fn a_reload_closes_only_what_a_removed_key_opened() {
    let dir = tempfile::tempdir().unwrap();
    let key = dir.path().join("key").display().to_string();
    assert!(run(piko(), &["token", "key", &key, "-a", "ES256"]).status.success());
    let issued = run(piko(), &["token", "new", "-k", &key, "-e", "shop"]).stdout;
    let config = |agents: Value, clients: &str| {
        json!({
            "upstream": { "tenants": [{ "id": "acme", "auth": agents }] },
            "proxy": { "tenants": { "acme": keys(clients) } },
        })
    };
    let pem = std::fs::read_to_string(format!("{key}.pub")).unwrap();
    let cluster = Cluster::start(1, config(json!({ "ecdsa_public_key": pem }), FORMER)).await;
    let reload = async |next: Value| {
        let edit = |file: &mut Value| {
            file["proxy"] = next["proxy"].clone();
            file["upstream"] = next["upstream"].clone();
        };
        assert_eq!(cluster.reload(0, edit).await.status, 200);
    };
    let _agent = cluster.agent(
        &["shop"],
        &["--connect.tenant-id=acme", "--connect.token", String::from_utf8_lossy(&issued).trim()],
    );
    let node = &cluster.nodes[0];
    let [former, next] = [FORMER, NEXT].map(|secret| format!("Bearer {}", shop_token(secret)));
    let endpoint = ("x-piko-endpoint", "shop");
    let tenant = ("x-piko-tenant-id", "acme");
    served(node, &[endpoint, tenant, ("authorization", &former)]).await;
    let mut held = hold(
        &cluster,
        node,
        &format!("host: shop.test\r\nx-piko-tenant-id: acme\r\nauthorization: {former}"),
    )
    .await;

    reload(config(json!({ "ecdsa_public_key": pem, "hmac_secret_key": NEXT }), FORMER)).await;
    reload(config(json!({ "jwks": { "endpoint": format!("file://{key}.jwks.json") } }), NEXT)).await;
    assert!(read_until(&mut held, "\r\n").await.starts_with("HTTP/1.1 401"));
    served(node, &[endpoint, tenant, ("authorization", &next)]).await;
    assert!(!node.program.log().contains(REASON), "the agent's key was valid throughout");

    reload(config(json!({ "hmac_secret_key": NEXT }), NEXT)).await;
    tunnel_closes(node).await;
}

#[tokio::test]
async fn a_block_ends_a_request_that_a_route_has_led_to_its_tenant() {
    let mut config = vendor::config();
    config["proxy"]["auth"] = json!({ "hmac_secret_key": NEXT });
    config["proxy"]["endpoints"] =
        json!({ "globex/portal": { "routes": [{ "path": "/", "endpoint": "acme/shop" }] } });
    let cluster = Cluster::start(1, config).await;
    let _agent =
        vendor::listen(&cluster, "acme", &vendor::token("acme", json!({})), "http shop").await.unwrap();
    let grants = json!({ "endpoints": ["portal", "shop"], "tenants": ["acme", "globex"] });
    let token = sign_with(NEXT, json!({ "sub": "alice", "piko": grants }));
    let headers =
        format!("host: portal.example.com\r\nx-piko-tenant-id: globex\r\nauthorization: Bearer {token}");
    let mut held = hold(&cluster, &cluster.nodes[0], &headers).await;
    call(&cluster.nodes[0], "POST /revocations?subject=alice&tenant=acme&block=true", "").await;
    assert!(read_until(&mut held, "\r\n").await.starts_with("HTTP/1.1 401"));
}

#[tokio::test]
async fn a_reload_deletes_a_tenant_whose_clients_need_a_token() {
    let agents = |id: &str| json!({ "id": id, "auth": { "hmac_secret_key": NEXT } });
    let config = json!({
        "upstream": { "tenants": [agents("other"), agents("acme")] },
        "proxy": { "tenants": { "acme": keys(FORMER) }, "endpoints": { "acme/shop": { "hosts": ["shop.example"] } } },
    });
    let cluster = Cluster::start(2, config).await;
    let _agent =
        cluster.agent(&["shop"], &["--connect.tenant-id=acme", "--connect.token", &shop_token(NEXT)]);
    let near = &cluster.nodes[0];
    let far = &cluster.nodes[1];
    let bearer = format!("Bearer {}", shop_token(FORMER));
    served(far, &[("host", "shop.example"), ("authorization", &bearer)]).await;

    let refused = cluster.reload(1, |file| file["proxy"]["tenants"] = json!({})).await;
    assert!(refused.text().contains("proxy.tenants.acme.auth no longer has a key"), "{}", refused.text());

    let delete = |file: &mut Value| {
        file["proxy"]["tenants"] = json!({});
        file["upstream"]["tenants"] = json!([agents("other")]);
    };
    assert_eq!(cluster.reload(1, delete).await.status, 200);
    // The agent is still connected to the other node, and this one no longer asks for a token.
    assert_ne!(outcome_with(far, &[("host", "shop.example")]).await, "200");
    assert_eq!(cluster.reload(0, delete).await.status, 200);
    tunnel_closes(near).await;
}

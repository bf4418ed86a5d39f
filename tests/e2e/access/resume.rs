//! Who may resume a tunnel. The test is the agent, so that it knows the secret.

use http::HeaderMap;
use piko_test_support::program::{Node, run};
use piko_test_support::{eventually, within};
use piko_tunnel::control::Message;
use piko_tunnel::io::BoxIo;
use piko_tunnel::resume::handshake::{Greeting, ResumeRequest, Ticket};
use piko_tunnel::resume::{Offsets, ResumeHandle};
use piko_tunnel::session::agent::AgentSession;
use piko_tunnel::{Settings, TunnelConfig};
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::revocation::{SECRET, ready};
use crate::piko;
use crate::tokens::{KEY, sign};

/// Returns the greeting, or the error code.
async fn handshake(node: &Node, token: &str, headers: HeaderMap) -> Result<(Greeting, BoxIo), String> {
    let mut request = format!(
        "GET /piko/v1/tunnel HTTP/1.1\r\nhost: x\r\nconnection: upgrade\r\nupgrade: piko-tunnel\r\n\
         x-piko-resumable: 1\r\nauthorization: Bearer {token}\r\n"
    );
    request.extend(headers.iter().map(|(name, value)| format!("{name}: {}\r\n", value.to_str().unwrap())));
    let mut io = TcpStream::connect(node.upstream).await.unwrap();
    let mut head = String::new();
    io.write_all((request + "\r\n").as_bytes()).await.unwrap();
    while !head.ends_with("\r\n\r\n") {
        head.push(within("the response", io.read_u8()).await.unwrap().into());
    }
    if let Some(code) = head.lines().find_map(|line| line.strip_prefix("x-piko-error: ")) {
        return Err(code.to_owned());
    }
    let (greeting, io) = Greeting::receive(Box::new(io)).await.unwrap();
    Ok((greeting.unwrap(), io))
}

#[tokio::test]
async fn only_its_own_agent_resumes_a_tunnel() {
    let keys = ["upstream", "admin"].map(|port| format!("--{port}.auth.hmac-secret-key={KEY}"));
    let flags = [&keys[0], &keys[1], SECRET, "--log.level=debug"];
    let owner = Node::start(piko(), &[], &flags);
    ready(&owner).await;
    let other = Node::start(piko(), &[owner.gossip], &flags);
    ready(&other).await;
    let token = |id: &str| sign(json!({"sub": "device", "jti": id}));
    let dir = tempfile::tempdir().unwrap();
    let revoke = |id: &str| {
        let [admin, revoked] = ["admin", id].map(|name| {
            std::fs::write(dir.path().join(name), token(name)).unwrap();
            dir.path().join(name).to_str().unwrap().to_owned()
        });
        let url = format!("--server.url=http://{}", other.admin);
        let output = run(piko(), &["token", "revoke", &revoked, &url, "--token-file", &admin]);
        assert!(output.status.success(), "{output:?}");
    };
    revoke("old");

    let Ok((Greeting::Ticket(ticket), io)) = handshake(&owner, &token("first"), HeaderMap::new()).await
    else {
        panic!("no ticket")
    };
    let settings = Settings::from(&TunnelConfig::default());
    let (io, handle) = ResumeHandle::wrap(io, &settings);
    let (mut session, mut control) = AgentSession::handshake(io, &settings).await.unwrap();
    let line = session.line().clone();
    session.resumable(&handle, &settings);
    tokio::spawn(async move { while let Some(Ok(_)) = session.accept().await {} });
    let mut works = async || {
        let renew = serde_json::from_value(json!({"type": "renew", "token": token("first")})).unwrap();
        control.send(&renew).await.unwrap();
        while within("the reply", control.recv()).await.unwrap().unwrap() != Message::Renewed {}
    };

    let guess = Ticket::random(&ticket.owner.parse().unwrap());
    let request =
        |ticket: &Ticket, attempt, received| ResumeRequest::new(ticket.clone(), attempt, received).headers();
    for (attempt, node) in [(1, &other), (2, &owner)] {
        works().await;
        let received = handle.received();
        for (token, headers, code) in [
            (token("first"), request(&guess, 9, received), "unknown_tunnel"),
            (sign(json!({"sub": "other"})), request(&ticket, 9, received), "unknown_tunnel"),
            (
                sign(json!({"sub": "device", "piko": {"tenant": "acme"}})),
                request(&ticket, 9, received),
                "unknown_tunnel",
            ),
            (token("old"), request(&ticket, 9, received), "revoked_token"),
            (token("first"), request(&ticket, 9, received + (1 << 20)), "resume_refused"),
            (token("first"), request(&ticket, 9, 0), "resume_refused"),
            (token("first"), request(&ticket, attempt - 1, received), "resume_refused"),
        ] {
            assert_eq!(handshake(node, &token, headers).await.err().as_deref(), Some(code));
        }
        works().await;
        let sent_from = handle.received();
        let resumed = handshake(node, &token("second"), request(&ticket, attempt, sent_from)).await;
        let Ok((Greeting::Resumed { received, replace, .. }, io)) = resumed else { panic!("not resumed") };
        assert_eq!(replace, attempt == 1);
        drop(handle.resume(io, Offsets::new(attempt, received, sent_from)).unwrap());
    }
    works().await;
    revoke("second");
    eventually("the token's connection closes", || async { line.is_disconnected().then_some(()) }).await;
    let secret = format!("{:032x}", u128::from_be_bytes(ticket.secret));
    assert!(!owner.program.log().contains(&secret) && !other.program.log().contains(&secret));
}

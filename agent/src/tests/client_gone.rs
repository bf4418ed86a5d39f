//! Tests for the teardown of TCP and upgraded connections.

use http::Request;
use piko_test_support::{eventually, within};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

use super::{Tunnel, head};
use crate::config::{AgentConfig, ListenerConfig, Protocol};

/// A client that disconnects after half-closing must be detected even if the service is silent, when there is nothing
/// left to read or write.
#[tokio::test]
async fn disconnect_after_half_close_ends_the_connection() {
    let service = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = service.local_addr().unwrap().to_string();
    let mut config = AgentConfig::default();
    config.listeners.push(ListenerConfig::new("e", addr.clone(), Protocol::Tcp));
    let mut upgrading = ListenerConfig::new("http", addr, Protocol::Http);
    upgrading.upgrades = vec!["tcp".into()];
    config.listeners.push(upgrading);
    let tunnel = Tunnel::with(config).await;
    let upgrade = Request::post("http://x/exec").header("x-piko-upgrade", "tcp");
    let upgrade = upgrade.header("x-piko-listener", "http").body(()).unwrap();
    for (request, upgraded) in [(Request::connect("e").body(()).unwrap(), false), (upgrade, true)] {
        let (response, mut stream) = tunnel.send(request, false).await;
        let (mut far, _) = within("a connection", service.accept()).await.unwrap();
        if upgraded {
            let mut request = [0; 4096];
            within("the request", far.read(&mut request)).await.unwrap();
            far.write_all(b"HTTP/1.1 101 UPGRADED\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n")
                .await
                .unwrap();
        }
        let response = head(response).await;
        assert_eq!(response.status(), 200);
        stream.send_data("input".into(), true).unwrap();
        let mut read = Vec::new();
        within("the client's EOF", far.read_to_end(&mut read)).await.unwrap();
        assert_eq!(read, b"input");
        stream.send_reset(h2::Reason::CANCEL);
        drop((response, stream));
        // The service stays silent.
        eventually("the stream's task ends", || async { tunnel.streams.tasks.is_empty().then_some(()) })
            .await;
    }
}

/// h2 drops queued data when a stream is reset, so the reset must wait for the service's final data.
#[tokio::test]
async fn final_data_is_delivered_before_the_stream_is_reset() {
    let service = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = service.local_addr().unwrap().to_string();
    let mut config = AgentConfig::default();
    config.listeners.push(ListenerConfig::new("e", addr, Protocol::Tcp));
    let tunnel = Tunnel::with(config).await;
    let (response, mut stream) = tunnel.send(Request::connect("e").body(()).unwrap(), false).await;
    stream.send_data("an upload".into(), false).unwrap();
    let (mut far, _) = within("a connection", service.accept()).await.unwrap();
    within("the upload", far.peek(&mut [0])).await.unwrap();
    far.write_all(b"too large").await.unwrap();
    // Closing with unread data sends a reset.
    drop(far);
    let mut response = head(response).await.into_body();
    assert_eq!(within("the final data", response.data()).await.unwrap().unwrap(), "too large");
    let ended = within("the reset", response.data()).await.unwrap().unwrap_err();
    assert_eq!(ended.reason(), Some(h2::Reason::CANCEL));
}

//! The chain of body filters.

use bytes::Bytes;

use super::{Fixture, Live};
use crate::{Body, Failure};

#[tokio::test(start_paused = true)]
async fn a_body_passes_the_size_limit_and_then_the_pacer() {
    let mut live = Live::get("/", &[]);
    Fixture::new("a: {max_body: 3KiB, bandwidth: 1KiB}").evaluate(&mut live, "a").await.unwrap();
    let mut chain = live.state.body_filters(Body::Request).unwrap();
    let body = Bytes::from_iter((0..3072).map(|i| i as u8));
    chain.push(body.clone());
    let mut parts = Vec::new();
    while chain.run_filters().await.unwrap() {
        parts.push(chain.take_data());
    }
    assert_eq!((Bytes::from(parts.concat()), parts.len()), (body, 31));
    chain.push(Bytes::from_static(b"x"));
    assert_eq!(chain.run_filters().await.map_err(Failure::from), Err(Failure::BodyTooLarge));
}

#[tokio::test]
async fn only_a_request_body_has_a_size_limit() {
    let mut live = Live::get("/", &[]);
    Fixture::new("a: {max_body: 1KiB}").evaluate(&mut live, "a").await.unwrap();
    assert!(
        live.state.body_filters(Body::Upgraded).is_none()
            && live.state.body_filters(Body::Response).is_none()
    );
    assert!(live.state.allows_length(1024) && !live.state.allows_length(1025));
}

//! Ingress: accepts client connections and hands each request to the proxy lifecycle.

mod h1;
mod h2;
mod http;
mod worker_balance;

pub(crate) use self::http::{Proxy, ProxyParts};

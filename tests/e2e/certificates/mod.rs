//! TLS and ACME.

mod acme;
pub(crate) mod acme_front;
mod acme_orders;
mod acme_renewal;
mod dns_hook;
mod openssl;
pub(crate) mod sni;
pub(crate) mod tls;

//! The constants of SOCKS5 (RFC 1928) and its password authentication (RFC 1929), for client and server.

pub(crate) const VERSION: u8 = 5;
pub(crate) const NO_AUTHENTICATION: u8 = 0;
pub(crate) const PASSWORD: u8 = 2;
pub(crate) const NO_ACCEPTABLE_METHOD: u8 = 0xff;
pub(crate) const PASSWORD_VERSION: u8 = 1;
pub(crate) const CONNECT: u8 = 1;
pub(crate) const IPV4: u8 = 1;
pub(crate) const DOMAIN: u8 = 3;
pub(crate) const IPV6: u8 = 4;

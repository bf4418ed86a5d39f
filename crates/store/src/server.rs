//! The address of one server, and connections to it.

use piko_net::tls::{LiveClientTls, describe};
use piko_units::Secret;
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Client, ConnectionAddr, ConnectionInfo, IntoConnectionInfo as _};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::lookup_host;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_util::task::AbortOnDropHandle;
use url::Url;

// These messages quote nothing: any part of a malformed URL may be part of its password.
const INVALID: &str =
    "invalid URL; write it like redis://host:6379, and in a password write /, ? and # as %2F, %3F and %23";
const UNKNOWN_OPTION: &str = "has an option that is not supported; for TLS, use rediss:// and store.tls";

/// A Redis or Valkey server, with the credentials and the database to use.
#[derive(Clone)]
pub(crate) struct Server {
    info: ConnectionInfo,
    pub(crate) uses_tls: bool,
}

/// An open connection.
pub(crate) struct Link {
    pub(crate) connection: MultiplexedConnection,
    _driver: Option<AbortOnDropHandle<()>>,
}

impl Server {
    pub(crate) fn parse(text: &Secret) -> Result<Server, &'static str> {
        let url = Url::parse(text.expose()).map_err(|_| INVALID)?;
        let known: &[&str] =
            if url.scheme().ends_with("unix") { &["protocol", "db", "user", "pass"] } else { &["protocol"] };
        if url.fragment().is_some() || url.query_pairs().any(|(name, _)| !known.contains(&&*name)) {
            let is_in_password = url.query().into_iter().chain(url.fragment()).any(|rest| rest.contains('@'));
            return Err(if is_in_password { INVALID } else { UNKNOWN_OPTION });
        }
        let info = url.into_connection_info().map_err(|_| INVALID)?;
        Ok(Server { uses_tls: matches!(info.addr(), ConnectionAddr::TcpTls { .. }), info })
    }

    /// The host and the port. `None` for a Unix socket.
    pub(crate) fn host(&self) -> Option<(&str, u16)> {
        match self.info.addr() {
            ConnectionAddr::Tcp(host, port) | ConnectionAddr::TcpTls { host, port, .. } => {
                Some((host, *port))
            }
            _ => None,
        }
    }

    /// The same settings for another address.
    pub(crate) fn at(&self, host: String, port: u16) -> Server {
        Server { info: self.info.clone().set_addr(ConnectionAddr::Tcp(host, port)), ..*self }
    }

    /// Connects and authenticates. The caller applies the timeout.
    pub(crate) async fn connect(&self, tls: Option<&LiveClientTls>) -> Result<Link, String> {
        let Some((host, port)) = self.host() else {
            let client = Client::open(self.info.clone()).map_err(|error| self.describe(&error))?;
            let connection = client.get_multiplexed_async_connection_with_config(&without_timeouts()).await;
            return Ok(Link {
                connection: connection.map_err(|error| self.describe(&error))?,
                _driver: None,
            });
        };
        let failed = |error: std::io::Error| format!("{}: {}", self.info.addr(), describe(&error));
        let addrs = lookup_host((host, port)).await.map_err(failed)?;
        let stream = piko_net::dial::connect(addrs, None).await.map_err(failed)?;
        let tls = match tls {
            Some(tls) if self.uses_tls => tls.current(),
            _ => return self.handshake(stream).await,
        };
        let name = tls.server_name.or_else(|| ServerName::try_from(host.to_owned()).ok());
        let name = name.ok_or("the host is not a valid TLS server name; set store.tls.server_name")?;
        self.handshake(TlsConnector::from(tls.config).connect(name, stream).await.map_err(failed)?).await
    }

    async fn handshake(
        &self,
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    ) -> Result<Link, String> {
        let opened =
            MultiplexedConnection::new_with_config(self.info.redis_settings(), stream, without_timeouts());
        let (connection, driver) = opened.await.map_err(|error| self.describe(&error))?;
        Ok(Link { connection, _driver: Some(AbortOnDropHandle::new(tokio::spawn(driver))) })
    }

    /// A server that does not know a command repeats its arguments, which may be the password.
    pub(crate) fn describe(&self, error: &redis::RedisError) -> String {
        let message = error.to_string();
        format!(
            "{}: {}",
            self.info.addr(),
            message.split(", with args beginning with").next().unwrap_or_default()
        )
    }
}

fn without_timeouts() -> AsyncConnectionConfig {
    AsyncConnectionConfig::new().set_connection_timeout(None).set_response_timeout(None)
}

//! The way to the writable server: its address, or the Sentinels that know it.

use futures_util::FutureExt as _;
use futures_util::future::select_ok;
use piko_net::tls::LiveClientTls;
use piko_units::Invalid;
use redis::{Value, cmd, from_redis_value_ref};

use crate::config::StoreConfig;
use crate::server::{Link, Server};

pub(crate) struct Connector {
    server: Server,
    sentinels: Vec<Server>,
    tls: Option<LiveClientTls>,
}

impl Connector {
    /// Reads the TLS files. `None` if no store is configured.
    pub(crate) fn load(config: &StoreConfig) -> Result<Option<Connector>, Invalid> {
        let Some((server, sentinels)) = config.servers()? else { return Ok(None) };
        let uses_tls = sentinels.iter().chain([&server]).any(|server| server.uses_tls);
        let tls = uses_tls.then(|| LiveClientTls::load(&config.tls)).transpose();
        let tls = tls.map_err(|error| Invalid::new("store.tls", error.to_string()))?;
        Ok(Some(Connector { server, sentinels, tls }))
    }

    pub(crate) async fn connect(&self) -> Result<Link, String> {
        if self.sentinels.is_empty() {
            return self.server.connect(self.tls.as_ref()).await;
        }
        // All at once, so that a Sentinel that is lost with the old primary does not use up the timeout.
        let attempts = self.sentinels.iter().map(|sentinel| self.connect_through(sentinel).boxed());
        select_ok(attempts).await.map(|(link, _)| link)
    }

    /// The steps of the Sentinel client specification.
    async fn connect_through(&self, sentinel: &Server) -> Result<Link, String> {
        let (name, _) = self.server.host().unwrap_or_default();
        let mut link = sentinel.connect(self.tls.as_ref()).await?;
        let mut query = cmd("SENTINEL");
        let address = query.arg("get-master-addr-by-name").arg(name).query_async(&mut link.connection).await;
        let address: Option<(String, u16)> = address.map_err(|error| sentinel.describe(&error))?;
        let (host, port) = address.ok_or_else(|| format!("a Sentinel knows no primary named {name}"))?;
        let primary = self.server.at(host, port);
        let mut link = primary.connect(self.tls.as_ref()).await?;
        // The Sentinel may not have heard of a failover yet.
        let role: Vec<Value> =
            cmd("ROLE").query_async(&mut link.connection).await.map_err(|error| primary.describe(&error))?;
        match role.first().and_then(|role| from_redis_value_ref::<String>(role).ok()).as_deref() {
            Some("master") => Ok(link),
            _ => Err(format!("the server that a Sentinel names for {name} is not a primary")),
        }
    }
}

//! The sources of listeners that `discovery` configures.

use std::future::pending;

use piko_agent::Reconciler;
use piko_agent::config::AgentConfig;
use piko_agent::discovery::docker::Docker;
use piko_config::ConfigError;
#[cfg(feature = "kubernetes")]
use piko_kubernetes::Kubernetes;

pub(super) struct Sources {
    docker: Option<Docker>,
    #[cfg(feature = "kubernetes")]
    kubernetes: Option<Kubernetes>,
}

impl Sources {
    pub(super) async fn new(config: &AgentConfig) -> anyhow::Result<Sources> {
        #[cfg(not(feature = "kubernetes"))]
        if config.discovery.kubernetes.is_some() {
            let message =
                "is not in this build; use the full binary or image, which has the feature `kubernetes`";
            return Err(
                ConfigError::Invalid(piko_units::Invalid::new("discovery.kubernetes", message)).into()
            );
        }
        let docker = config.discovery.docker.as_ref().map(Docker::new);
        Ok(Sources {
            docker: docker.transpose().map_err(ConfigError::Invalid)?,
            #[cfg(feature = "kubernetes")]
            kubernetes: match &config.discovery.kubernetes {
                Some(kubernetes) => {
                    let url = config.connect.parsed_url().map_err(ConfigError::Invalid)?;
                    Some(Kubernetes::new(kubernetes, url.host()).await?)
                }
                None => None,
            },
        })
    }

    /// Returns only if the agent must exit, with the reason.
    pub(super) async fn follow(self, reconciler: &Reconciler) -> String {
        let docker = or_pending(self.docker.map(|docker| docker.follow(reconciler)));
        #[cfg(feature = "kubernetes")]
        let kubernetes = or_pending(self.kubernetes.map(|kubernetes| kubernetes.follow(reconciler)));
        #[cfg(not(feature = "kubernetes"))]
        let kubernetes = pending::<std::convert::Infallible>();
        tokio::select! {
            reason = docker => reason,
            never = kubernetes => match never {},
        }
    }
}

async fn or_pending<T>(source: Option<impl Future<Output = T>>) -> T {
    match source {
        Some(source) => source.await,
        None => pending().await,
    }
}

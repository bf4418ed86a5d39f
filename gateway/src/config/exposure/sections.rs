//! The sections of a configuration that decide who gets in.

use piko_plugin_host::PluginConfig;

use crate::config::{AdminConfig, ClusterConfig, ProxyConfig, UpstreamConfig};

pub(in crate::config) struct Sections<'a> {
    pub(in crate::config) proxy: &'a ProxyConfig,
    pub(in crate::config) upstream: &'a UpstreamConfig,
    pub(in crate::config) admin: &'a AdminConfig,
    pub(in crate::config) cluster: &'a ClusterConfig,
    pub(in crate::config) plugins: &'a [PluginConfig],
}

//! The description of this agent that nodes list.

use std::env::consts::{ARCH, OS};
use std::process::Command;

use piko_tunnel::agent_info::{AgentInfo, check_name};

use crate::config::ConnectConfig;

pub(super) fn describe(connect: &ConnectConfig) -> AgentInfo {
    AgentInfo {
        name: Some(connect.name.clone()).filter(|name| !name.is_empty()).or_else(host_name),
        labels: connect.labels.0.clone(),
        platform: Some(format!("{OS}/{ARCH}")),
    }
}

fn host_name() -> Option<String> {
    let name = match OS {
        "windows" => std::env::var("COMPUTERNAME").ok()?,
        // The systemd unit hides /proc/sys.
        "linux" => ["/proc/sys/kernel/hostname", "/etc/hostname"]
            .into_iter()
            .find_map(|path| std::fs::read_to_string(path).ok())?,
        _ => String::from_utf8(Command::new("/bin/hostname").output().ok()?.stdout).ok()?,
    };
    Some(name.trim().to_owned()).filter(|name| !name.is_empty() && check_name(name).is_ok())
}

//! The frozen types of `piko-plugin` in release 0.3.0, as a plugin may list them. Never edit this file: if it does not
//! compile, neither does that plugin.

#![allow(dead_code, reason = "only type-checked")]

use piko_plugin::kv::KvError;
use piko_plugin::log::Level;
use piko_plugin::{EditError, Response, Verdict};

fn response() -> Response {
    Response { status: 200, headers: Vec::new(), body: Vec::new() }
}

fn enums(verdict: Verdict, edit: EditError, kv: KvError, level: Level) {
    let (Verdict::Next | Verdict::Respond(_)) = verdict;
    let (EditError::InvalidName | EditError::InvalidValue | EditError::Forbidden | EditError::TooLarge) =
        edit;
    let (KvError::TooLarge | KvError::Full | KvError::NotACounter) = kv;
    let (Level::Trace | Level::Debug | Level::Info | Level::Warn | Level::Error) = level;
}

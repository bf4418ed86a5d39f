//! The admin port and the commands that use it.

mod auth;
mod commands;
mod endpoint_view;
mod events;
mod explain;
mod exposure;
mod foreign_tokens;
mod inventory;
mod openapi;
mod status;
mod top;

//! Admission with routers, guards, fallbacks and retries together.

mod aliases;
mod generated;
mod replaced;
mod retries;
mod site;
mod tokens;
mod tools;

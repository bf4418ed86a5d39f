//! Admission with routers, guards, fallbacks and retries together.

mod aliases;
mod generated;
mod methods;
mod replaced;
mod retries;
mod site;
mod tokens;
mod tools;

//! Host implementations of the interfaces that plugins import. `v1` maps contract 0.1 onto those of 0.2.

mod aead;
mod body;
mod crypto;
mod fetch;
mod http;
mod kv;
mod node;
mod private_key;
mod public_key;
mod v1;

//! Retries and fallbacks while a plugin waits, and for gRPC calls.

mod agents;
mod fixture;
mod grpc;
mod waits;

//! Retries and fallbacks while a plugin waits, and for gRPC calls.

mod fixture;
mod grpc;
mod waits;

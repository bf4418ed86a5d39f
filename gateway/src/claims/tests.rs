//! Tests of conflicts between claims.

//! Cargo requires a target. build.sh uses only the C library that the dependency compiles.

// Cargo would otherwise warn that the dependency is unused.
use libsql_ffi as _;

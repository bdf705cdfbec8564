//! Cargo requires a target. build.sh uses only the C library that the dependency compiles.

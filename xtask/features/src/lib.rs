//! This package has no code; see its manifest.
//!
//! Cargo chooses the features of dependencies from the selected packages alone. `cargo test -p raptormq-broker` would
//! therefore compile Tokio and everything above it again. `cargo xtask check` prevents that by selecting this package too.

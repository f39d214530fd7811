//! A crate without code that depends on every third-party library of the workspace, except openraft, without
//! which the crates below the server are tested.
//!
//! Cargo selects a library's features from the packages named in a command, and builds the library again for
//! each different selection. Every crate has this one as a development dependency, so `cargo test -p CRATE`
//! selects the same features as `cargo test --workspace` and reuses its build. A test in `node/odgm` checks this.

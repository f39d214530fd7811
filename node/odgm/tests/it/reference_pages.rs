//! The pages of `docs/reference` that are generated from the source. `ODGM_WRITE_DOCS=1` writes them.

mod commands;
mod configuration;
mod metrics;
mod page;

//! Backups in S3-compatible storage, configured by the `AWS_*` environment variables.

mod address;
mod http;
mod retry;
mod upload;

pub(super) use self::address::Address;
pub(super) use self::upload::{check_absent, upload};

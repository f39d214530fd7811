//! The client port: its sessions, and who may use it.

pub mod access;
pub(crate) mod access_status;
pub(crate) mod endpoint;
pub(crate) mod local_session;
pub(crate) mod port;
pub(crate) mod reach;
pub(crate) mod reload_schedule;
pub(crate) mod request;
pub(crate) mod watchdog;
pub(crate) mod yaml_limits;

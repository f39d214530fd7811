//! The directory and the ports of temporary nodes.

use odgm_transport::held_port::HeldPort;
use tempfile::TempDir;

use crate::output::Failure;

/// Creates a directory for this user alone, which is deleted when it is dropped.
pub(super) fn directory(prefix: &str) -> Result<TempDir, Failure> {
    let private = std::os::unix::fs::PermissionsExt::from_mode(0o700);
    tempfile::Builder::new().prefix(prefix).permissions(private).tempdir().map_err(|error| {
        Failure::Refused(format!("failed to create a temporary directory: {error}; TMPDIR chooses the place"))
    })
}

/// Free ports on the loopback address, which stay reserved while their node restarts.
pub(super) struct Ports {
    pub(super) clients: HeldPort,
    pub(super) cluster: HeldPort,
    pub(super) http: HeldPort,
}

impl Ports {
    pub(super) fn reserve() -> Result<Self, Failure> {
        let free = || {
            HeldPort::bind().map_err(|error| Failure::Refused(format!("failed to find a free port: {error}")))
        };
        Ok(Ports { clients: free()?, cluster: free()?, http: free()? })
    }
}

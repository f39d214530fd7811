//! Replaces the process by a new one with the same arguments, to configure the allocator or to restart the node.

use std::io;
use std::os::unix::fs::FileTypeExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use odgm_node_daemon::config::{MemoryLimit, Size};

use crate::commands::arguments::Layers;

/// What a restart needs. Create it at the start: once the program's file is replaced, the kernel no longer reports its path.
pub(super) struct Restart {
    program: io::Result<PathBuf>,
    /// The configuration file, if a second read would find it empty, and so select the defaults.
    pipe: Option<PathBuf>,
}

impl Restart {
    pub(super) fn new(layers: &Layers) -> Self {
        Restart { program: std::env::current_exe(), pipe: layers.config.clone().filter(|file| is_pipe(file)) }
    }

    /// Returns only if it fails.
    pub(super) fn run(self) -> io::Error {
        if let Some(pipe) = self.pipe {
            return io::Error::other(format!(
                "the configuration {} is a pipe, which can be read only once; start the node again",
                pipe.display()
            ));
        }
        tracing::info!("restarting");
        odgm_node_daemon::process::telemetry::flush_log();
        execute(self.program, None)
    }
}

fn is_pipe(file: &Path) -> bool {
    file.metadata().is_ok_and(|it| it.file_type().is_fifo() || it.file_type().is_socket())
}

/// Configures jemalloc, which reads its variable only when the process starts. A value chosen by the user is kept.
///
/// Freed pages return after a second, also in an idle node. Under load, even a second adds more than the write buffer, so
/// a node with little memory returns them sooner. The number of arenas would otherwise follow the processors of the host.
pub(in crate::commands) fn prepare_allocator() {
    const VARIABLE: &str = "_RJEM_MALLOC_CONF";
    if cfg!(not(target_os = "linux")) || std::env::var_os(VARIABLE).is_some_and(|value| !value.is_empty()) {
        return;
    }
    let is_small = MemoryLimit::of_this_process().is_some_and(|limit| limit.bytes < Size::mib(1024));
    let sized = if is_small {
        "narenas:2,dirty_decay_ms:10,tcache_max:4096"
    } else {
        "narenas:8,dirty_decay_ms:1000"
    };
    let options = format!("background_thread:true,max_background_threads:1,{sized}");
    let error = execute(std::env::current_exe(), Some((VARIABLE, &options)));
    tracing::warn!(%error, "failed to configure the allocator; using its defaults");
}

fn execute(program: io::Result<PathBuf>, variable: Option<(&str, &str)>) -> io::Error {
    let mut arguments = std::env::args_os();
    let name = arguments.next().unwrap_or_default();
    match program {
        Ok(program) => Command::new(program).arg0(name).args(arguments).envs(variable).exec(),
        Err(error) => error,
    }
}

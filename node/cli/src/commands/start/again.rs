//! Replaces the process by a new one with the same arguments, to configure the allocator or to restart the node.

use std::fs::File;
use std::io::{self, Read, Seek};
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};

use odgm_node_daemon::config::{ConfigErrors, Configuration, LoadedConfiguration, MemoryLimit, Size};
use odgm_node_daemon::process::telemetry::flush_log;
use odgm_transport::platform::{PrivateFile, execute_again, own_program};

use crate::commands::arguments::Layers;
use crate::commands::configuration;

/// Names the copy of a piped configuration in a restarted process.
const COPY_VARIABLE: &str = "_ODGM_CONFIG_COPY";

/// What a restart needs.
pub(super) struct Restart {
    /// Taken at the start: once the program's file is replaced, the kernel no longer reports its path.
    program: io::Result<PathBuf>,
    /// The contents of a configuration pipe. A second read would find it empty, and so select the defaults.
    piped: Option<Vec<u8>>,
    /// Whether this process has inherited a copy of them, which the next one inherits too.
    has_copy: bool,
}

impl Restart {
    /// Waits for the writer of a configuration pipe, so call it before signals are handled or standard input is read.
    pub(super) fn prepare(layers: &Layers) -> Result<Self, String> {
        let copy = std::env::var_os(COPY_VARIABLE).map(PathBuf::from);
        let read = |pipe: &Path| {
            let contents = copy.as_deref().map_or_else(|| std::fs::read(pipe), read_from_start);
            contents.map_err(|error| format!("failed to read file: {error} (from {})", pipe.display()))
        };
        let pipe = layers.config.as_deref().filter(|file| copy.is_some() || is_pipe(file));
        let piped = pipe.map(read).transpose()?;
        Ok(Restart { program: std::env::current_exe(), piped, has_copy: copy.is_some() })
    }

    /// Loads the configuration, which a restarted process will find again.
    pub(super) fn load(&self, layers: &Layers) -> Result<LoadedConfiguration, ConfigErrors> {
        let Some((pipe, contents)) = layers.config.as_deref().zip(self.piped.as_deref()) else {
            return configuration::load(layers);
        };
        if contents.is_empty() {
            tracing::warn!(
                "the configuration pipe {} is empty; check the program that writes it",
                pipe.display()
            );
        }
        let (memory, variables) = (MemoryLimit::of_this_process(), configuration::environment());
        Configuration::load_contents(memory.as_ref(), (pipe, contents), variables, &layers.settings)
    }

    /// Returns only if it fails.
    pub(super) fn run(self) -> io::Error {
        let piped = self.piped.filter(|_| !self.has_copy);
        let copy = match piped.map(|contents| PrivateFile::new(&contents)?.keep()).transpose() {
            Ok(copy) => copy,
            Err(error) => return error,
        };
        let variable = copy.as_deref().map(|copy| (COPY_VARIABLE, copy));
        tracing::info!("restarting");
        flush_log();
        let error = execute_again(self.program, variable.as_slice());
        tracing::warn!(%error, "failed to execute the program's file; restarting with the running program");
        flush_log();
        execute_again(own_program(), variable.as_slice())
    }
}

fn read_from_start(path: &Path) -> io::Result<Vec<u8>> {
    let (mut file, mut contents) = (File::open(path)?, Vec::new());
    file.rewind()?;
    file.read_to_end(&mut contents)?;
    Ok(contents)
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
    let error = execute_again(std::env::current_exe(), &[(VARIABLE, &options)]);
    tracing::warn!(%error, "failed to configure the allocator; using its defaults");
}

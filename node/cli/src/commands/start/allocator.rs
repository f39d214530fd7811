//! The settings of the allocator for a node.

use odgm_node_daemon::config::{MemoryLimit, Size};
use odgm_transport::platform::execute_again;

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
    let error = execute_again(&[(VARIABLE, &options)]);
    tracing::warn!(%error, "failed to configure the allocator; using its defaults");
}

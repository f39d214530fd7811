//! The odgm program.

/// A node allocates on many threads and frees on others. Under load, the glibc allocator accounted for a
/// tenth of the profile samples. An allocator with a heap for each thread keeps growing, because a node has about a
/// hundred threads that are rarely busy.
#[cfg(target_os = "linux")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> std::process::ExitCode {
    odgm_node_cli::commands::main()
}

//! The odgm program.

/// A node allocates on many threads and frees on others. Under load, the glibc allocator accounted for a
/// tenth of the profile samples.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    odgm_node_cli::commands::main()
}

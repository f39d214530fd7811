//! Writes the seeds of every target to `corpus/`, where the fuzzer looks for them.

use std::path::Path;

fn main() -> std::io::Result<()> {
    for target in odgm_node_fuzz::TARGETS {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus").join(target.name);
        std::fs::create_dir_all(&dir)?;
        for (number, seed) in (target.seeds)().into_iter().enumerate() {
            std::fs::write(dir.join(format!("seed-{number}")), seed)?;
        }
    }
    Ok(())
}

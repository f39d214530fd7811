//! Exits the process when any of its threads panics, unless the panic is
//! [contained](odgm_shard_server::containment) in one request.
//!
//! A panic poisons the locks that the thread held, in both zenoh and the node. The process would appear
//! alive, with links that cannot send and shards that do not respond. A restart recovers fully, because all
//! acknowledged writes are on disk.

use std::sync::atomic::{AtomicBool, Ordering};

use odgm_storage::unwind;

/// A thread of a node panicked, which indicates a bug (EX_SOFTWARE).
pub const FAULT: u8 = 70;

static MAY_EXIT: AtomicBool = AtomicBool::new(false);

/// Installs a panic hook that prints and logs a panic in any thread, then exits with [`FAULT`]. A panic
/// that affects only one request is printed, and that request is refused; this requires `panic = "unwind"`,
/// which is cargo's default. The process then also exits if its client session stops answering.
///
/// `odgm start` calls this. A program that embeds a node should also call it, unless it detects panics and
/// restarts on its own.
pub fn end_on_panic() {
    MAY_EXIT.store(true, Ordering::Relaxed);
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        print(panic);
        if unwind::is_caught() {
            return;
        }
        let thread = std::thread::current().name().unwrap_or("<unnamed>").to_owned();
        tracing::error!(thread, code = FAULT, "internal error: a thread panicked; the node is exiting");
        exit_if_allowed();
    }));
}

/// Exits with [`FAULT`] if the program has called [`end_on_panic`].
pub(crate) fn exit_if_allowed() {
    if MAY_EXIT.load(Ordering::Relaxed) {
        super::telemetry::flush_log();
        std::process::exit(FAULT.into());
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;
    use std::sync::Mutex;

    use super::*;

    const CHILD: &str = "ODGM_TEST_PANICS";
    static LOCK: Mutex<()> = Mutex::new(());

    #[test]
    fn panic_in_any_thread_exits_the_process_and_reports_its_location() {
        if std::env::var_os(CHILD).is_some() {
            end_on_panic();
            let held = std::thread::Builder::new().name("rx-7".into()).spawn(|| {
                let _held = LOCK.lock();
                panic!("the codec can't write");
            });
            // Simulates a node whose other threads keep running.
            let _ = held.unwrap().join();
            std::process::exit(0);
        }
        let module = module_path!().split_once("::").unwrap().1;
        let name = format!("{module}::panic_in_any_thread_exits_the_process_and_reports_its_location");
        let child = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", &name, "--nocapture"])
            .env(CHILD, "1")
            .output()
            .unwrap();
        assert_eq!(child.status.code(), Some(FAULT.into()), "{child:?}");
        let said = String::from_utf8_lossy(&child.stderr).into_owned();
        assert!(said.contains("rx-7") && said.contains("the codec can't write"), "{said}");
    }
}

//! Ends the process when one of its threads panics.
//!
//! A panic poisons the locks that the thread held, those of zenoh and of the node. The process would look alive, with
//! links that can't send and shards that do not answer. After a restart the node is whole: what it acknowledged is on
//! disk.

use std::sync::atomic::{AtomicBool, Ordering};

use crate::output;

/// The process is already stopping.
static STOPPING: AtomicBool = AtomicBool::new(false);

/// From now on a panic of any thread ends the process with [`output::FAULT`], once it was printed and logged.
///
/// `odgm start` does so. A program with a node inside calls it too, unless it notices panics itself and restarts.
pub fn end_on_panic() {
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        print(panic);
        if cfg!(panic = "unwind") && STOPPING.load(Ordering::Relaxed) {
            return;
        }
        let thread = std::thread::current().name().unwrap_or("without a name").to_owned();
        tracing::error!(
            thread,
            code = output::FAULT,
            "a thread panicked, a fault of the program: the node ends"
        );
        std::process::exit(output::FAULT.into());
    }));
}

/// Notes that the process is stopping: where panics unwind, none ends it from now on before the rest is closed.
pub(crate) fn stopping() {
    STOPPING.store(true, Ordering::Relaxed);
}

#[cfg(test)]
mod tests {
    use std::process::Command;
    use std::sync::Mutex;

    use super::*;

    const CHILD: &str = "ODGM_TEST_PANICS";
    static LOCK: Mutex<()> = Mutex::new(());

    #[test]
    fn a_panic_in_any_thread_ends_the_process_and_says_where() {
        if std::env::var_os(CHILD).is_some() {
            end_on_panic();
            let held = std::thread::Builder::new().name("rx-7".into()).spawn(|| {
                let _held = LOCK.lock();
                panic!("the codec can't write");
            });
            // As a node whose other threads go on.
            let _ = held.unwrap().join();
            std::process::exit(0);
        }
        let name = "crash::tests::a_panic_in_any_thread_ends_the_process_and_says_where";
        let child = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", name, "--nocapture"])
            .env(CHILD, "1")
            .output()
            .unwrap();
        assert_eq!(child.status.code(), Some(output::FAULT.into()), "{child:?}");
        let said = String::from_utf8_lossy(&child.stderr).into_owned();
        assert!(said.contains("rx-7") && said.contains("the codec can't write"), "{said}");
    }
}

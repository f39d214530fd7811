//! Marks the code in which a panic may be caught.
//!
//! A panic stops the node, unless it happens inside [`catch`]. Code that holds shared state, such as a storage
//! engine, runs inside [`fatal`], so that its panics stop the node whoever calls it.

use std::any::Any;
use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

thread_local! {
    static IS_CAUGHT: Cell<bool> = const { Cell::new(false) };
}

/// The payload of a panic.
pub type Panic = Box<dyn Any + Send>;

/// Returns whether a panic of this thread would be caught now, or whether the one in progress will be.
pub fn is_caught() -> bool {
    cfg!(panic = "unwind") && IS_CAUGHT.get()
}

/// Runs code that leaves no shared state half changed if it panics.
///
/// # Errors
/// Returns the panic of `work`. One that began inside [`fatal`] continues to unwind instead.
pub fn catch<T>(work: impl FnOnce() -> T) -> Result<T, Panic> {
    let outer = IS_CAUGHT.replace(true);
    match catch_unwind(AssertUnwindSafe(work)) {
        Err(panic) if !IS_CAUGHT.get() => resume_unwind(panic),
        outcome => {
            IS_CAUGHT.set(outer);
            outcome
        }
    }
}

/// Runs code whose panic no enclosing [`catch`] may stop.
pub fn fatal<T>(work: impl FnOnce() -> T) -> T {
    let outer = IS_CAUGHT.replace(false);
    let result = work();
    // Not reached after a panic, which is how `catch` recognizes it.
    IS_CAUGHT.set(outer);
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fail() {
        resume_unwind(Box::new(()));
    }

    #[test]
    fn only_the_innermost_mark_decides() {
        assert!(catch(fail).is_err());
        assert!(catch(|| (fatal(|| assert!(!is_caught())), fail())).is_err());
        assert!(fatal(|| catch(fail)).is_err());
        assert!(catch_unwind(|| drop(catch(|| catch(|| fatal(fail))))).is_err());
        assert!(!is_caught());
    }
}

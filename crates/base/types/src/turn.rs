//! Turns at the processor. Where very many clients read at once, only some are served at a time; the others wait without
//! a thread, so that a producer, which needs little, does not wait behind all readers. Owns how a turn ends early: a
//! reader that waits for a device or another machine needs no processor meanwhile.

use std::any::Any;
use std::cell::RefCell;

thread_local! {
    /// What this thread gives back at the end of its turn.
    static TURN: RefCell<Option<Box<dyn Any>>> = const { RefCell::new(None) };
}

/// Does `act` in a turn. `turn` is dropped at its end: afterwards, or earlier by [`end_if`].
pub fn during<T>(turn: impl Any, act: impl FnOnce() -> T) -> T {
    struct End;
    impl Drop for End {
        fn drop(&mut self) {
            TURN.take();
        }
    }
    let _end = End;
    TURN.set(Some(Box::new(turn)));
    act()
}

/// Whether this thread has a turn, and so has waited for nothing since it began.
#[must_use]
pub fn lasts() -> bool {
    // A program may drop a store while its thread's variables are destroyed.
    TURN.try_with(|turn| turn.borrow().is_some()).unwrap_or(false)
}

/// For storage, before it reads: ends the turn of this thread if it has one and `waits`.
pub fn end_if(waits: impl FnOnce() -> bool) {
    if lasts() && waits() {
        TURN.take();
    }
}

#[cfg(test)]
mod tests {
    use std::panic::catch_unwind;
    use std::sync::Arc;

    use super::*;

    #[test]
    fn a_turn_ends_with_the_work_or_before_a_wait() {
        let turn = Arc::new(());
        let is_held = || Arc::strong_count(&turn) == 2;
        end_if(|| unreachable!("nobody has a turn"));
        during(Arc::clone(&turn), || {
            end_if(|| false);
            assert!(is_held());
            end_if(|| true);
            assert!(!is_held());
        });
        during(Arc::clone(&turn), || assert!(is_held()));
        assert!(!is_held());
        let in_turn = Arc::clone(&turn);
        catch_unwind(|| during(in_turn, || panic!("while reading"))).unwrap_err();
        assert!(!is_held());
    }
}

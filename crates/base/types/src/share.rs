//! How much the work on this thread may take, where that shows only while it runs: a few stored bytes can decode to very many.
//! Such work begins with a usual share. If it needs more, it fails, and its caller repeats it with a large share once there is
//! room. So costly work waits without a thread, and never ahead of usual work. Work without a share has no such limit.

use std::cell::Cell;

/// What a piece of work may take.
#[derive(Clone, Copy)]
pub enum Share {
    /// No large memory, and so many steps.
    Usual(usize),
    /// All that it needs, for as long as this function says that its client waits.
    Large(fn() -> bool),
}

thread_local! {
    static SHARE: Cell<Option<Share>> = const { Cell::new(None) };
    static IS_EXCEEDED: Cell<bool> = const { Cell::new(false) };
}

/// Does `work`, and also returns whether it has asked for more than `share`.
pub fn within<T>(share: Share, work: impl FnOnce() -> T) -> (T, bool) {
    struct End;
    impl Drop for End {
        fn drop(&mut self) {
            SHARE.set(None);
            IS_EXCEEDED.set(false);
        }
    }
    let _end = End;
    SHARE.set(Some(share));
    (work(), is_exceeded())
}

/// Whether the work may wait for large memory. If not, it has to fail.
#[must_use]
pub fn allows_large() -> bool {
    allows_steps(usize::MAX)
}

/// Whether the work may take so many more steps. If not, it has to fail.
#[must_use]
pub fn allows_steps(steps: usize) -> bool {
    let is_allowed = match SHARE.get() {
        None => true,
        Some(Share::Usual(left)) => {
            SHARE.set(Some(Share::Usual(left.saturating_sub(steps))));
            steps < left
        }
        Some(Share::Large(is_awaited)) => is_awaited(),
    };
    IS_EXCEEDED.set(is_exceeded() || !is_allowed);
    is_allowed
}

/// Whether the work was refused something. Its errors then say nothing about its input.
#[must_use]
pub fn is_exceeded() -> bool {
    IS_EXCEEDED.get()
}

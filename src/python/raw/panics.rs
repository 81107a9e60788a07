//! Turns panics of raft-rs into errors, without output on standard error. raft-rs panics if it finds an invalid state.

use std::cell::{Cell, RefCell};
use std::panic::{AssertUnwindSafe, PanicHookInfo, catch_unwind, set_hook, take_hook};
use std::sync::Once;

thread_local! {
    static IS_CATCHING: Cell<bool> = const { Cell::new(false) };
    static LAST_PANIC: RefCell<String> = const { RefCell::new(String::new()) };
}

/// Calls `work`. If it panics, returns the panic's message.
pub fn catch_panic<T>(work: impl FnOnce() -> T) -> Result<T, String> {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let previous = take_hook();
        set_hook(Box::new(move |panic| match IS_CATCHING.get() {
            true => LAST_PANIC.set(describe(panic)),
            false => previous(panic),
        }));
    });
    // Calls can be nested: raft-rs calls a storage that is written in Python, which may call another `RawNode`.
    let was_catching = IS_CATCHING.replace(true);
    let outcome = catch_unwind(AssertUnwindSafe(work));
    IS_CATCHING.set(was_catching);
    outcome.map_err(|_| LAST_PANIC.take())
}

/// The panic's message, with its file and line.
fn describe(panic: &PanicHookInfo<'_>) -> String {
    let text = panic.payload().downcast_ref::<String>().map(String::as_str);
    let text = text.or_else(|| panic.payload().downcast_ref::<&str>().copied()).unwrap_or("a panic without a message");
    let location = panic.location().map(|location| {
        let file = location.file().rsplit(['/', '\\']).next().unwrap_or_default();
        format!(" ({file}:{})", location.line())
    });
    format!("{text}{}", location.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[allow(clippy::panic)]
    fn each_panic_is_reported_with_its_place() {
        assert_eq!(catch_panic(|| 1), Ok(1));
        for text in ["one", "another"] {
            let message = catch_panic(|| panic!("{text} thing")).unwrap_err();
            assert!(message.contains(text) && message.contains("panics.rs"), "{message}");
        }
        let inner = catch_panic(|| catch_panic(|| panic!("inside")));
        assert!(matches!(inner, Ok(Err(message)) if message.contains("inside")));
    }
}

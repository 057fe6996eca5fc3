//! Makes mimalloc the global allocator. A message's buffers are allocated on one thread and freed on another, which the
//! C library's allocator is slow at.
//!
//! The functions that every allocation calls are compiled in the crate that declares the allocator, so this is not the
//! program's unoptimized crate. Only `main.rs` may use it: a test that declares its own allocator could not link it.

use mimalloc::MiMalloc;

#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

/// The address space that the allocator reserves at a time, in KiB. Its default of 1 GiB would leave none for threads
/// under a limit such as `ulimit -v`.
const RESERVATION_KIB: std::ffi::c_long = 64 * 1024;

/// A thread that frees memory takes its page back only if it owns at most this many of that size. Only the owner can
/// release a page, so without a limit, worker threads that sleep after a burst would keep most of its memory.
const MAX_RECLAIMED_PAGES: std::ffi::c_long = 4;

/// Configures the allocator. It must run before the first allocation.
pub extern "C" fn configure() {
    mimalloc::option_set(mimalloc::sys::mi_option_arena_reserve, RESERVATION_KIB);
    mimalloc::option_set(mimalloc::sys::mi_option_page_max_reclaim, MAX_RECLAIMED_PAGES);
}

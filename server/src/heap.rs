//! The program's allocator, and how it returns freed memory to the system.
//!
//! mimalloc gives each thread pages of its own, of up to 4 MiB, and only that thread can release one that has become
//! empty. A member's threads keep some tens of megabytes in this way. So when memory is to be returned, each thread
//! releases its empty pages when it next calls `alloc` for a larger block. An idle thread keeps them.

#![allow(unsafe_code)]

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use mimalloc::MiMalloc;

/// Smaller allocations are the frequent ones, so they take a shortcut that does not look at [`RETURNS`].
const CHECKED_BYTES_MIN: usize = 1024;

/// Counts the calls of [`return_freed_memory`].
static RETURNS: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    /// The value of [`RETURNS`] when this thread last released its empty pages.
    static SEEN_RETURNS: Cell<usize> = const { Cell::new(0) };
}

// SAFETY: these are the declarations in `mimalloc.h`, and any thread may call them at any time.
unsafe extern "C" {
    safe fn mi_malloc(bytes: usize) -> *mut u8;
    safe fn mi_collect(force: bool);
}

/// Returns the free pages to the system now, and asks all threads to release their empty ones for the next call. By
/// itself, mimalloc does so only during later allocations, and an idle member makes too few.
pub fn return_freed_memory() {
    RETURNS.fetch_add(1, Relaxed);
    mi_collect(true);
}

pub struct Heap;

// SAFETY: each method passes its arguments on to mimalloc unchanged. All its blocks are aligned like a pointer.
unsafe impl GlobalAlloc for Heap {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if layout.size() < CHECKED_BYTES_MIN && layout.align() <= align_of::<usize>() {
            return mi_malloc(layout.size());
        }
        release_empty_pages_if_asked();
        unsafe { MiMalloc.alloc(layout) }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        unsafe { MiMalloc.alloc_zeroed(layout) }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        unsafe { MiMalloc.dealloc(block, layout) }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        unsafe { MiMalloc.realloc(block, layout, bytes) }
    }
}

#[inline]
fn release_empty_pages_if_asked() {
    let returns = RETURNS.load(Relaxed);
    if SEEN_RETURNS.replace(returns) != returns {
        mi_collect(false);
    }
}

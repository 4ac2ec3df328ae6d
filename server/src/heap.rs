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

use libmimalloc_sys::{mi_collect, mi_malloc, mi_option_arena_purge_min_size, mi_option_set};
use mimalloc::MiMalloc;

/// Smaller allocations are the frequent ones, so they take a shortcut that does not look at [`RETURNS`].
const CHECKED_BYTES_MIN: usize = 1024;

/// Counts the calls of [`return_freed_memory`].
static RETURNS: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    /// The value of [`RETURNS`] when this thread last released its empty pages.
    static SEEN_RETURNS: Cell<usize> = const { Cell::new(0) };
}

/// Makes mimalloc return even one free page of the system. By default, it returns only whole huge pages, and the gaps
/// after a burst of calls would exceed a small memory limit.
pub fn return_small_gaps_too() {
    const PAGE_KIB: std::ffi::c_long = 4;
    // SAFETY: the call takes two numbers, and no other thread runs yet.
    unsafe { mi_option_set(mi_option_arena_purge_min_size, PAGE_KIB) };
}

/// Returns the free pages to the system now, and asks all threads to release their empty ones for the next call. By
/// itself, mimalloc does so only during later allocations, and an idle member makes too few.
pub fn return_freed_memory() {
    RETURNS.fetch_add(1, Relaxed);
    // SAFETY: any thread may call this at any time.
    unsafe { mi_collect(true) };
}

pub struct Heap;

// SAFETY: each method passes its arguments on to mimalloc unchanged. All its blocks are aligned like a pointer.
unsafe impl GlobalAlloc for Heap {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if layout.size() < CHECKED_BYTES_MIN && layout.align() <= align_of::<usize>() {
            return unsafe { mi_malloc(layout.size()) }.cast();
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
        // SAFETY: any thread may call this at any time.
        unsafe { mi_collect(false) };
    }
}

//! Safe calls to the parts of AWS-LC that `aws-lc-rs` does not offer: decoding certificates (`x509`), verifying a
//! certification path (`path`), and keys of any size and format (`key`).
//!
//! All `unsafe` code about certificates is here, and no pointer leaves this module. It applies none of Go's rules.

#![allow(unsafe_code)]

pub mod key;
pub mod path;
pub mod x509;

use std::ffi::{c_int, c_long};
use std::ptr::{NonNull, null, null_mut};

use aws_lc_sys as sys;

/// An object of AWS-LC, with the function that frees it.
struct Owned<T>(NonNull<T>, unsafe extern "C" fn(*mut T));

impl<T> Owned<T> {
    /// `None` if the call that should have made the object failed.
    ///
    /// # Safety
    /// `object` is null, or the caller owns it and `free` frees it.
    unsafe fn new(object: *mut T, free: unsafe extern "C" fn(*mut T)) -> Option<Self> {
        succeeded(c_int::from(!object.is_null()))?;
        NonNull::new(object).map(|object| Self(object, free))
    }

    /// Decodes an object from the start of `der`, and returns it with the number of bytes that follow it.
    ///
    /// # Safety
    /// `decode` behaves like AWS-LC's `d2i` functions, and `free` frees its result.
    unsafe fn decode(
        der: &[u8],
        decode: impl FnOnce(*mut *mut T, *mut *const u8, c_long) -> *mut T,
        free: unsafe extern "C" fn(*mut T),
    ) -> Option<(Self, usize)> {
        sys::init();
        let mut next = der.as_ptr();
        let object = decode(null_mut(), &raw mut next, der.len().try_into().ok()?);
        // SAFETY: by this function's contract.
        Some((unsafe { Self::new(object, free) }?, der.as_ptr_range().end.addr() - next.addr()))
    }

    fn as_ptr(&self) -> *mut T {
        self.0.as_ptr()
    }

    /// Gives the object to a new owner.
    fn into_ptr(self) -> *mut T {
        std::mem::ManuallyDrop::new(self).as_ptr()
    }
}

impl<T> Drop for Owned<T> {
    fn drop(&mut self) {
        // SAFETY: by the contract of `new`.
        unsafe { (self.1)(self.as_ptr()) }
    }
}

/// Checks the result of a function that returns 1 on success. Empties the thread's error queue after a failure.
fn succeeded(result: c_int) -> Option<()> {
    if result != 1 {
        // SAFETY: it has no arguments.
        unsafe { sys::ERR_clear_error() };
    }
    (result == 1).then_some(())
}

/// # Safety
/// `length` is 0, or `start` points to that many bytes that live for `'a`.
unsafe fn bytes<'a>(start: *const u8, length: usize) -> &'a [u8] {
    // SAFETY: by this function's contract.
    if length == 0 { &[] } else { unsafe { std::slice::from_raw_parts(start, length) } }
}

/// One DER value.
struct Element<'a> {
    /// With the flags for its class and for a constructed value.
    tag: i32,
    content: &'a [u8],
}

/// Splits consecutive DER values with AWS-LC's strict reader; `None` if `der` is anything else.
fn elements(der: &[u8]) -> Option<Vec<Element<'_>>> {
    let mut rest = sys::CBS { data: der.as_ptr(), len: der.len() };
    let mut elements = Vec::new();
    while rest.len > 0 {
        let mut content = sys::CBS { data: null(), len: 0 };
        let mut tag = 0;
        // SAFETY: `rest` is a part of `der`, and so is the content that is read from it.
        let content = unsafe {
            succeeded(sys::CBS_get_any_asn1(&raw mut rest, &raw mut content, &raw mut tag))?;
            bytes(content.data, content.len)
        };
        elements.push(Element { tag: tag.cast_signed(), content });
    }
    Some(elements)
}

/// The content of a nested DER value: `[0, 2]` is the third value inside the first.
fn nested<'a>(der: &'a [u8], indexes: &[usize]) -> Option<&'a [u8]> {
    indexes.iter().try_fold(der, |der, index| Some(elements(der)?.get(*index)?.content))
}

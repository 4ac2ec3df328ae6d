//! How statically linked programs look up host names.

/// Makes a statically linked program look up host names in `/etc/hosts` and at the system's name servers only, like
/// etcd. `/etc/nsswitch.conf` may name further sources. They are libraries that glibc would load into this program,
/// which can crash it if the system's glibc is not the one that it was linked with. Other programs are not affected.
///
/// Call it before the first lookup.
pub fn look_up_without_libraries() {
    #[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
    configure();
}

#[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
#[allow(unsafe_code)]
fn configure() {
    use std::ffi::{c_char, c_int};

    unsafe extern "C" {
        fn __nss_configure_lookup(database: *const c_char, sources: *const c_char) -> c_int;
    }
    // SAFETY: glibc's documentation of this function asks for two strings that end with a zero. It locks what it
    // changes.
    let result = unsafe { __nss_configure_lookup(c"hosts".as_ptr(), c"files dns".as_ptr()) };
    debug_assert_eq!(result, 0, "glibc knows the database `hosts`");
}

//! Keeps glibc from loading the host's name service modules into this process (ADR 0132).
//!
//! A module needs the host's own glibc, and crashes a program that has another one linked
//! statically. Dynamic builds are confined too, so that the tests run what users get.
#![allow(unsafe_code)]

/// Restricts glibc to its built-in sources. `main` calls this before it starts a thread.
///
/// # Panics
/// If glibc cannot allocate the new configuration.
pub fn confine() {
    #[cfg(target_env = "gnu")]
    {
        use std::ffi::{CString, c_char, c_int};

        unsafe extern "C" {
            /// Replaces one line of `nsswitch.conf` for this process; see `<nss.h>`.
            fn __nss_configure_lookup(database: *const c_char, sources: *const c_char) -> c_int;
        }

        let of_hosts = holdfast_dial::sources::Sources::of_host().built_in;
        let of_hosts = CString::new(of_hosts).unwrap_or_default();
        let others = [c"passwd", c"group", c"services"].map(|database| (database, c"files"));
        for (database, sources) in [(c"hosts", &*of_hosts)].into_iter().chain(others) {
            // SAFETY: both strings end with NUL and outlive the call, which copies them.
            let result = unsafe { __nss_configure_lookup(database.as_ptr(), sources.as_ptr()) };
            assert_eq!(result, 0, "glibc has refused the sources {sources:?} for {database:?}");
        }
    }
}

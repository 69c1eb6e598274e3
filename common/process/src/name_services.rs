//! Keeps a statically linked program from loading the name service modules of the system that it runs on.
//!
//! Even when it is linked statically, glibc loads the modules that `/etc/nsswitch.conf` names. They bring the system's own C library
//! into the process, which crashes unless the two libraries are the same version. The sources `files` and `dns` are built into glibc
//! since 2.34, so a program that uses only those loads nothing.

/// Makes a statically linked program resolve names only through the files in `/etc` and DNS. A dynamically linked program keeps using
/// the system's configuration. Call this function before the first lookup.
pub fn restrict_name_services() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    if cfg!(target_feature = "crt-static") {
        glibc::configure(c"hosts", c"files dns");
        // Libraries look up the current user for a default home directory or database login.
        for database in [c"passwd", c"group", c"services"] {
            glibc::configure(database, c"files");
        }
    }
}

#[cfg(all(target_os = "linux", target_env = "gnu"))]
#[expect(unsafe_code, reason = "no safe library wraps this function of glibc")]
mod glibc {
    use std::ffi::{CStr, c_char, c_int};

    unsafe extern "C" {
        /// Declared in `<nss.h>`.
        fn __nss_configure_lookup(database: *const c_char, sources: *const c_char) -> c_int;
    }

    pub(super) fn configure(database: &'static CStr, sources: &'static CStr) {
        // SAFETY: Both pointers refer to NUL-terminated strings that live as long as the process, and glibc only reads them.
        let result = unsafe { __nss_configure_lookup(database.as_ptr(), sources.as_ptr()) };
        debug_assert_eq!(result, 0, "glibc refused the sources {sources:?} for {database:?}");
    }
}

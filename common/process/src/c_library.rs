//! Configures glibc.

/// Makes a statically linked program resolve names only through the files in `/etc` and DNS. A dynamically linked
/// program keeps using the system's configuration. Call this function before the first lookup.
///
/// Even when it is linked statically, glibc loads the modules that `/etc/nsswitch.conf` names. They bring the system's
/// own C library into the process, which crashes unless the two libraries are the same version. The sources `files` and
/// `dns` are built into glibc since 2.34, so a program that uses only those loads nothing.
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

/// Limits the heaps of `malloc`. glibc otherwise creates up to eight for each core as threads come and go. Each keeps
/// some freed memory, so a process grows for hours. Each also maps 64 MiB of address space, which exhausts a
/// `ulimit -v` of 1 GiB in an idle member.
pub(crate) fn limit_heaps() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    glibc::mallopt(glibc::M_ARENA_MAX, 2);
}

#[cfg(all(target_os = "linux", target_env = "gnu"))]
#[expect(unsafe_code, reason = "no safe library wraps these functions of glibc")]
mod glibc {
    use std::ffi::{CStr, c_char, c_int};

    pub(super) const M_ARENA_MAX: c_int = -8;

    unsafe extern "C" {
        /// Declared in `<malloc.h>`. It ignores values that it does not know.
        pub(super) safe fn mallopt(parameter: c_int, value: c_int) -> c_int;
        /// Declared in `<nss.h>`.
        fn __nss_configure_lookup(database: *const c_char, sources: *const c_char) -> c_int;
    }

    pub(super) fn configure(database: &'static CStr, sources: &'static CStr) {
        // SAFETY: Both pointers refer to NUL-terminated strings that live as long as the process, and glibc only reads
        // them.
        let result = unsafe { __nss_configure_lookup(database.as_ptr(), sources.as_ptr()) };
        debug_assert_eq!(result, 0, "glibc refused the sources {sources:?} for {database:?}");
    }
}

//! The calls to glibc that no safe library wraps.

use std::os::fd::BorrowedFd;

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

/// The number of segments that a TCP connection has retransmitted or received out of order. The count wraps around.
/// Linux reports the second kind since 5.4.
#[cfg(all(target_os = "linux", target_env = "gnu"))]
pub fn tcp_loss_count(socket: BorrowedFd<'_>) -> u32 {
    let info = glibc::tcp_info(socket);
    info[glibc::TCPI_TOTAL_RETRANS].wrapping_add(info[glibc::TCPI_RCV_OOOPACK])
}

/// Returns 0, because the count is read only on Linux with glibc.
#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
pub fn tcp_loss_count(_socket: BorrowedFd<'_>) -> u32 {
    0
}

#[cfg(all(target_os = "linux", target_env = "gnu"))]
#[expect(unsafe_code, reason = "no safe library wraps these functions of glibc")]
mod glibc {
    use std::ffi::{CStr, c_char, c_int, c_void};
    use std::os::fd::{AsRawFd, BorrowedFd};

    pub(super) const M_ARENA_MAX: c_int = -8;
    const IPPROTO_TCP: c_int = 6;
    const TCP_INFO: c_int = 11;
    /// Positions in `struct tcp_info` of `<linux/tcp.h>`, in 32-bit words.
    pub(super) const TCPI_TOTAL_RETRANS: usize = 25;
    pub(super) const TCPI_RCV_OOOPACK: usize = 56;
    const TCP_INFO_WORDS: u32 = 57;

    unsafe extern "C" {
        /// Declared in `<malloc.h>`. It ignores values that it does not know.
        pub(super) safe fn mallopt(parameter: c_int, value: c_int) -> c_int;
        /// Declared in `<nss.h>`.
        fn __nss_configure_lookup(database: *const c_char, sources: *const c_char) -> c_int;
        /// Declared in `<sys/socket.h>`.
        fn getsockopt(socket: c_int, level: c_int, name: c_int, value: *mut c_void, bytes: *mut u32) -> c_int;
    }

    /// Returns the start of `struct tcp_info`. The fields that the kernel does not report are 0.
    pub(super) fn tcp_info(socket: BorrowedFd<'_>) -> [u32; TCP_INFO_WORDS as usize] {
        let (mut info, mut bytes) = ([0_u32; TCP_INFO_WORDS as usize], 4 * TCP_INFO_WORDS);
        // SAFETY: Both pointers are valid during the call, and the kernel writes at most `bytes` bytes to `info`.
        unsafe { getsockopt(socket.as_raw_fd(), IPPROTO_TCP, TCP_INFO, info.as_mut_ptr().cast(), &raw mut bytes) };
        info
    }

    pub(super) fn configure(database: &'static CStr, sources: &'static CStr) {
        // SAFETY: Both pointers refer to NUL-terminated strings that live as long as the process, and glibc only reads
        // them.
        let result = unsafe { __nss_configure_lookup(database.as_ptr(), sources.as_ptr()) };
        debug_assert_eq!(result, 0, "glibc refused the sources {sources:?} for {database:?}");
    }
}

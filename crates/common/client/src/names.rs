//! Name lookups in statically linked programs.

/// Makes glibc resolve names with the hosts file and DNS only, regardless of `nsswitch.conf`.
///
/// A static program contains only these two sources. For any other entry (`resolve`, `mdns4`), glibc would
/// load a library of the host, which was built for another glibc and can crash the process. Call this before
/// the first lookup.
pub fn from_hosts_file_and_dns() {
    #[cfg(all(target_os = "linux", target_env = "gnu", target_feature = "crt-static"))]
    {
        #[allow(unsafe_code, reason = "a function of glibc")]
        unsafe extern "C" {
            fn __nss_configure_lookup(
                database: *const std::ffi::c_char,
                services: *const std::ffi::c_char,
            ) -> std::ffi::c_int;
        }
        // SAFETY: both arguments are static strings with a terminating zero, and no lookup is in progress
        // yet.
        #[allow(unsafe_code, reason = "a function of glibc")]
        let answer = unsafe { __nss_configure_lookup(c"hosts".as_ptr(), c"files dns".as_ptr()) };
        assert_eq!(answer, 0, "glibc knows its own sources of names");
    }
}

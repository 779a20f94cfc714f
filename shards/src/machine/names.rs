//! How a static program resolves host names.
//!
//! glibc loads the plugins that `/etc/nsswitch.conf` names, such as those for mDNS and
//! systemd-resolved, even into a static program. They bring the host's C library with them, which
//! only works if that has the version with which the program was linked. The lookups in
//! `/etc/hosts` and in the DNS are built in from glibc 2.34 on.

use std::ffi::{c_char, c_int};

unsafe extern "C" {
    fn __nss_configure_lookup(database: *const c_char, services: *const c_char) -> c_int;
}

/// Lets a static program use only the lookups that are built in. Call it before a name is resolved.
pub fn use_no_plugins() {
    if cfg!(all(target_env = "gnu", target_feature = "crt-static")) {
        // SAFETY: both texts end with a zero, and glibc only reads them.
        let result = unsafe { __nss_configure_lookup(c"hosts".as_ptr(), c"files dns".as_ptr()) };
        assert_eq!(result, 0, "glibc knows the database and both services");
    }
}

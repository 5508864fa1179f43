//! How a binary that holds its C library looks up host names: in `/etc/hosts`, then in the DNS.

use std::ffi::{CStr, c_char, c_int};

#[expect(unsafe_code, reason = "nobody has wrapped this function of the GNU C library")]
unsafe extern "C" {
    fn __nss_configure_lookup(database: *const c_char, services: *const c_char) -> c_int;
}

/// Keeps the C library from loading what `/etc/nsswitch.conf` names, such as `resolve` or `ldap`: these modules belong to
/// the C library of the system, and beside another version of it they may crash the process.
pub(crate) fn look_up_alone() {
    const SOURCES: [(&CStr, &CStr); 2] = [(c"hosts", c"files dns"), (c"passwd", c"files")];
    for (database, services) in SOURCES {
        #[expect(unsafe_code, reason = "both are constant C strings, and no other thread runs yet")]
        // SAFETY: as said.
        let status = unsafe { __nss_configure_lookup(database.as_ptr(), services.as_ptr()) };
        // It fails for names that it does not know, and knows these.
        assert!(!thetis_types::IS_DEV_BUILD || status == 0);
    }
}

//! The methods that a wrapper around a store passes on unchanged.

/// Within `impl MetaStore`, passes reads, watches and leases on to the store in `self.$inner`.
#[macro_export]
macro_rules! forward_reads_and_leases {
    ($inner:ident) => {
        $crate::forward_reads_and_leases! {
            $inner:
            get(key: &$crate::Key) -> Option<$crate::Versioned>;
            get_all(keys: &[$crate::Key]) -> Vec<Option<$crate::Versioned>>;
            range(range: &$crate::KeyRange, limit: usize) -> $crate::Page;
            watch(prefix: &$crate::Key) -> $crate::Watch;
            grant_lease(ttl: std::time::Duration) -> $crate::LeaseId;
            renew_lease(lease: $crate::LeaseId) -> $crate::Renewal;
            revoke_lease(lease: $crate::LeaseId) -> ();
            sweep() -> u64;
        }
    };
    ($inner:ident: $($method:ident($($name:ident: $type:ty),*) -> $result:ty;)*) => {
        $(fn $method(&self, $($name: $type),*) -> Result<$result, $crate::MetaError> {
            self.$inner.$method($($name),*)
        })*
    };
}

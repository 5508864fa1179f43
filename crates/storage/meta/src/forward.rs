//! The methods that a wrapper around a store or its file passes on unchanged.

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

/// Within `impl redb::StorageBackend`, passes the file locks on to the backend in `self.$inner`.
macro_rules! forward_file_locks {
    ($inner:ident) => {
        forward_file_locks! {
            $inner:
            try_lock_range -> bool;
            try_lock_shared_range -> bool;
            lock_range -> ();
            lock_shared_range -> ();
            unlock_range -> ();
            query_lock_range -> bool;
        }
    };
    ($inner:ident: $($method:ident -> $result:ty;)*) => {
        $(fn $method(
            &self,
            start: std::ops::Bound<u64>,
            end: std::ops::Bound<u64>,
        ) -> Result<$result, redb::BackendError> {
            self.$inner.$method(start, end)
        })*
    };
}

pub(crate) use forward_file_locks;

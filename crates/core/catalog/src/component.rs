//! Declares a component of the catalog together with its constructor. `components` builds them all.

/// Declares a struct and its `new`, which takes the components in the first block. The fields of the `state` block start with their
/// default, or with the value after `=`.
macro_rules! component {
    (
        $(#[$doc:meta])* $vis:vis struct $name:ident { $($used_vis:vis $used:ident: $used_type:ty,)+ }
        $(state { $($(#[$own_doc:meta])* $own_vis:vis $own:ident: $own_type:ty $(= $first:expr)?,)+ })?
    ) => {
        $(#[$doc])*
        $vis struct $name {
            $($used_vis $used: $used_type,)+
            $($($(#[$own_doc])* $own_vis $own: $own_type,)+)?
        }

        impl $name {
            #[allow(clippy::too_many_arguments, reason = "each is a component that it uses")]
            pub(crate) fn new($($used: &$used_type),+) -> Arc<$name> {
                Arc::new($name {
                    $($used: $used.clone(),)+
                    $($($own: component!(@first $($first)?),)+)?
                })
            }
        }
    };
    (@first) => { Default::default() };
    (@first $first:expr) => { $first };
}

//! Enums whose variants have fixed names. Each variant is listed once, so its name and its place in `ALL` cannot be forgotten.

/// Declares an enum without fields, the constant `ALL`, and a method that returns the name of a variant. A variant is
/// written `Variant = "name"`, or `Variant = "name" as 1` if it has an explicit ordinal.
#[macro_export]
macro_rules! named_enum {
    (
        $(#[$attribute:meta])*
        pub enum $type:ident {
            $($(#[$variant_attribute:meta])* $variant:ident = $name:literal $(as $ordinal:literal)?,)*
        }
        $(#[$method_attribute:meta])*
        pub fn $method:ident;
    ) => {
        $(#[$attribute])*
        pub enum $type {
            $($(#[$variant_attribute])* $variant $(= $ordinal)?,)*
        }

        impl $type {
            /// Every variant, in order. Without explicit ordinals, each is at the index `variant as usize`.
            pub const ALL: [$type; [$($name),*].len()] = [$($type::$variant),*];

            $(#[$method_attribute])*
            #[must_use]
            pub const fn $method(self) -> &'static str {
                match self {
                    $($type::$variant => $name,)*
                }
            }
        }
    };
}

#[cfg(test)]
#[allow(unreachable_pub, reason = "the macro declares only public enums")]
mod tests {
    named_enum! {
        #[derive(Clone, Copy)]
        pub enum Direction {
            Up = "up",
            Down = "down",
        }
        pub fn name;
    }

    #[test]
    fn variants_are_listed_in_order_with_their_names() {
        assert_eq!(Direction::ALL.map(|it| (it as usize, it.name())), [(0, "up"), (1, "down")]);
    }
}

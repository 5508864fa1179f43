//! The macro in which messages are written down: one table of fields per structure, from which
//! come the structure, its defaults, decoding and encoding for all versions.
//!
//! ```text
//! /// What it is.
//! pub struct Name {
//!     field: Type [versions],                  present in these versions
//!     field: Type [versions] = default,        value where it is absent
//!     field: Option<Type> [versions, nullable since],
//!     field: Type [versions, tag number],      tagged; written when it is not the default
//! }
//! ```
//!
//! A field that the version written does not have is left out; one that the version read does not
//! have gets its default. Tags stand in ascending order.
//!
//! A structure with an `error_code` can be made from an `ErrorCode`, and one with an `error_message` also from a code and a
//! message. Its other fields get their defaults.

macro_rules! messages {
    ($(
        $(#[$about:meta])*
        pub struct $name:ident {
            $(
                $(#[$field_about:meta])*
                $field:ident : $type:ty
                    [ $versions:pat $(, nullable $nullable:literal)? $(, tag $tag:literal)? ]
                    $(= $default:expr)? ,
            )*
        }
    )*) => {$(
        $(#[$about])*
        #[allow(missing_docs, reason = "fields without a doc carry the protocol's own name")]
        #[allow(unreachable_pub, reason = "some tables serve one module")]
        #[derive(Clone, PartialEq, Eq, Debug)]
        pub struct $name {
            $( $(#[$field_about])* pub $field: $type, )*
        }

        impl Default for $name {
            fn default() -> Self {
                $name { $( $field: $crate::wire::table::default_of!($type $(, $default)?), )* }
            }
        }

        $( $crate::wire::table::from_error!($name, $field); )*

        impl $crate::wire::Structure for $name {
            fn set_throttle_time(&mut self, _ms: i32) {
                $( $crate::wire::table::if_throttle_time!($field, self.$field = _ms); )*
            }
        }

        // `inline`, so that what only clients use is compiled in their crates, and what nobody uses nowhere.
        impl $crate::wire::Wire for $name {
            #[inline]
            fn decode(
                reader: &mut $crate::wire::Reader,
                _nullable: bool,
            ) -> Result<Self, $crate::wire::DecodeError> {
                let version = reader.version();
                let mut message = Self::default();
                $($crate::wire::table::unless_tagged! { [$($tag)?]
                    if matches!(version, $versions) {
                        let nullable = $crate::wire::table::nullable_in!(version $(, $nullable)?);
                        let name = concat!(stringify!($name), ".", stringify!($field));
                        reader.field(&mut message.$field, nullable, name)?;
                    }
                })*
                let name = concat!(stringify!($name), " tags");
                $crate::wire::table::unless_tagged! { [$($($tag)?)*] reader.skip_tagged_fields(name)?; }
                $crate::wire::table::if_tagged! { [$($($tag)?)*]
                    let read = reader.tagged_fields(&mut |tag, reader| {
                        $($crate::wire::table::if_tagged! { [$($tag)?]
                            if tag == $($tag)? && matches!(version, $versions) {
                                let nullable =
                                    $crate::wire::table::nullable_in!(version $(, $nullable)?);
                                message.$field = $crate::wire::Wire::decode(reader, nullable)?;
                                return Ok(true);
                            }
                        })*
                        Ok(false)
                    });
                    read.map_err(|error| error.in_field(name))?;
                }
                Ok(message)
            }

            #[inline]
            fn encode(&self, writer: &mut $crate::wire::Writer, _nullable: bool) {
                let version = writer.version();
                $($crate::wire::table::unless_tagged! { [$($tag)?]
                    if matches!(version, $versions) {
                        let nullable = $crate::wire::table::nullable_in!(version $(, $nullable)?);
                        $crate::wire::Wire::encode(&self.$field, writer, nullable);
                    }
                })*
                $crate::wire::table::unless_tagged! { [$($($tag)?)*] writer.no_tagged_fields(); }
                $crate::wire::table::if_tagged! { [$($($tag)?)*]
                    if writer.flexible() {
                        let mut tagged = Vec::new();
                        $($crate::wire::table::if_tagged! { [$($tag)?]
                            if matches!(version, $versions)
                                && self.$field != $crate::wire::table::default_of!($type $(, $default)?)
                            {
                                let mut inner = writer.inner();
                                let nullable =
                                    $crate::wire::table::nullable_in!(version $(, $nullable)?);
                                $crate::wire::Wire::encode(&self.$field, &mut inner, nullable);
                                tagged.push(($($tag)?, inner));
                            }
                        })*
                        writer.tagged_fields(tagged);
                    }
                }
            }

            #[inline]
            fn bytes_min(version: i16, flexible: bool) -> usize {
                let mut bytes = usize::from(flexible);
                $($crate::wire::table::unless_tagged! { [$($tag)?]
                    if matches!(version, $versions) {
                        bytes += <$type as $crate::wire::Wire>::bytes_min(version, flexible);
                    }
                })*
                bytes
            }
        }

        #[cfg(test)]
        impl $crate::wire::sample::Sample for $name {
            fn sample(source: &mut $crate::wire::sample::Source, _nullable: bool) -> Self {
                let mut message = Self::default();
                $(
                    if matches!(source.version(), $versions) {
                        let nullable =
                            $crate::wire::table::nullable_in!(source.version() $(, $nullable)?);
                        source.field = concat!(stringify!($name), ".", stringify!($field));
                        message.$field = $crate::wire::sample::Sample::sample(source, nullable);
                    }
                )*
                message
            }
        }
    )*};
}

/// The default written in the table, or that of the type.
macro_rules! default_of {
    ($type:ty) => {
        <$type>::default()
    };
    ($type:ty, $default:expr) => {
        $default
    };
}

/// The code, if there are tags. Few fields have one, and the compiler would check and translate a dead branch for all others.
macro_rules! if_tagged {
    ([] $($code:tt)*) => {};
    ([$($tag:literal)+] $($code:tt)*) => { $($code)* };
}

/// The code, if there are none.
macro_rules! unless_tagged {
    ([] $($code:tt)*) => { $($code)* };
    ([$($tag:literal)+] $($code:tt)*) => {};
}

/// Whether null is allowed in this version.
macro_rules! nullable_in {
    ($version:expr) => {
        false
    };
    ($version:expr, $since:literal) => {
        $version >= $since
    };
}

/// The assignment, if the field is the time that a client has to wait.
macro_rules! if_throttle_time {
    (throttle_time_ms, $assignment:expr) => {
        $assignment
    };
    ($other:ident, $assignment:expr) => {};
}

/// The conversion from an error, if the field is a part of one.
macro_rules! from_error {
    ($name:ident, error_code) => {
        impl From<$crate::wire::ErrorCode> for $name {
            #[inline]
            fn from(error_code: $crate::wire::ErrorCode) -> $name {
                $name { error_code, ..Default::default() }
            }
        }
    };
    ($name:ident, error_message) => {
        impl From<($crate::wire::ErrorCode, String)> for $name {
            #[inline]
            fn from((code, message): ($crate::wire::ErrorCode, String)) -> $name {
                $name { error_message: Some(message), ..code.into() }
            }
        }
    };
    ($name:ident, $other:ident) => {};
}

pub(crate) use {
    default_of, from_error, if_tagged, if_throttle_time, messages, nullable_in, unless_tagged,
};

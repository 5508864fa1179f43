//! Declares protobuf messages as a `.proto` file does. Owns which Rust type each field gets; prost encodes and decodes.

/// Declares structs with public fields, from lines of `label type name = tag [prost's options];`. A type is a scalar of protobuf,
/// `enum Name` or `message Name`. The label `implicit` is for a field of proto3 that has none: its zero is not sent.
/// The calling crate must depend on prost.
#[macro_export]
macro_rules! protobuf_messages {
    ($($(#[$meta:meta])* $name:ident { $($fields:tt)* })+) => {
        $($crate::protobuf_message!([$(#[$meta])* pub struct $name] [] $($fields)*);)+
    };
}

/// Translates one field at a time. Its first two arguments are the head of the struct, and the fields that are done.
#[doc(hidden)]
#[macro_export]
macro_rules! protobuf_message {
    ([$($head:tt)*] [$($done:tt)*]) => {
        #[derive(Clone, PartialEq, prost::Message)]
        #[allow(missing_docs, unreachable_pub, reason = "names of the protocol")]
        $($head)* { $($done)* }
    };
    ($head:tt [$($done:tt)*] #[$comment:meta] $($rest:tt)*) => {
        $crate::protobuf_message!($head [$($done)* #[$comment]] $($rest)*);
    };
    ($head:tt $done:tt $label:ident bytes $($rest:tt)*) => {
        $crate::protobuf_message!($head $done $label (bytes = "bytes") bytes::Bytes, $($rest)*);
    };
    ($head:tt $done:tt $label:ident enum $name:ident $($rest:tt)*) => {
        $crate::protobuf_message!($head $done $label (enumeration($name)) i32, $($rest)*);
    };
    ($head:tt $done:tt $label:ident message Box<$name:ident> $($rest:tt)*) => {
        $crate::protobuf_message!($head $done $label (message, boxed) Box<$name>, $($rest)*);
    };
    ($head:tt $done:tt $label:ident message $name:ident $($rest:tt)*) => {
        $crate::protobuf_message!($head $done $label (message) $name, $($rest)*);
    };
    ($head:tt $done:tt $label:ident $scalar:ident $($rest:tt)*) => {
        $crate::protobuf_message!($head $done $label ($scalar) $crate::protobuf_type!($scalar), $($rest)*);
    };
    ($head:tt [$($done:tt)*] implicit ($($encoding:tt)+) $type:ty,
        $field:ident = $tag:tt; $($rest:tt)*) => {
        $crate::protobuf_message!($head [
            $($done)*
            #[prost($($encoding)+, tag = $tag)]
            pub $field: $type,
        ] $($rest)*);
    };
    ($head:tt [$($done:tt)*] $label:ident ($($encoding:tt)+) $type:ty,
        $field:ident = $tag:tt $([$($option:tt)+])?; $($rest:tt)*) => {
        $crate::protobuf_message!($head [
            $($done)*
            #[prost($($encoding)+, $label, tag = $tag $(, $($option)+)?)]
            pub $field: $crate::protobuf_type!($label $type),
        ] $($rest)*);
    };
}

/// The Rust type of a scalar, or of a type with its label.
#[doc(hidden)]
#[macro_export]
macro_rules! protobuf_type {
    (bool) => { bool };
    (int32) => { i32 };
    (int64) => { i64 };
    (uint32) => { u32 };
    (uint64) => { u64 };
    (fixed32) => { u32 };
    (double) => { f64 };
    (string) => { String };
    (required $type:ty) => { $type };
    (optional $type:ty) => { Option<$type> };
    (repeated $type:ty) => { Vec<$type> };
}

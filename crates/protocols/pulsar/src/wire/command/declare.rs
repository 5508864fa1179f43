//! Declares protobuf messages as a `.proto` file does. Owns which Rust type each field gets; prost encodes and decodes.

/// Declares structs with public fields, from lines of `label type name = tag [prost's options];`. A type is a scalar of protobuf,
/// `enum Name` or `message Name`.
macro_rules! messages {
    ($($(#[$meta:meta])+ $name:ident { $($fields:tt)* })+) => {
        $(message!([$(#[$meta])+ pub struct $name] [] $($fields)*);)+
    };
}

/// Translates one field at a time. Its first two arguments are the head of the struct, and the fields that are done.
macro_rules! message {
    ([$($head:tt)*] [$($done:tt)*]) => {
        #[derive(Clone, PartialEq, prost::Message)]
        #[allow(missing_docs, reason = "names of the protocol")]
        $($head)* { $($done)* }
    };
    ($head:tt $done:tt $label:ident bytes $($rest:tt)*) => {
        message!($head $done $label (bytes = "bytes") bytes::Bytes, $($rest)*);
    };
    ($head:tt $done:tt $label:ident enum $name:ident $($rest:tt)*) => {
        message!($head $done $label (enumeration($name)) i32, $($rest)*);
    };
    ($head:tt $done:tt $label:ident message Box<$name:ident> $($rest:tt)*) => {
        message!($head $done $label (message, boxed) Box<$name>, $($rest)*);
    };
    ($head:tt $done:tt $label:ident message $name:ident $($rest:tt)*) => {
        message!($head $done $label (message) $name, $($rest)*);
    };
    ($head:tt $done:tt $label:ident $scalar:ident $($rest:tt)*) => {
        message!($head $done $label ($scalar) rust_type!($scalar), $($rest)*);
    };
    ($head:tt [$($done:tt)*] $label:ident ($($encoding:tt)+) $type:ty,
        $field:ident = $tag:tt $([$($option:tt)+])?; $($rest:tt)*) => {
        message!($head [
            $($done)*
            #[prost($($encoding)+, $label, tag = $tag $(, $($option)+)?)]
            pub $field: rust_type!($label $type),
        ] $($rest)*);
    };
}

/// The Rust type of a scalar, or of a type with its label.
macro_rules! rust_type {
    (bool) => { bool };
    (int32) => { i32 };
    (int64) => { i64 };
    (uint32) => { u32 };
    (uint64) => { u64 };
    (double) => { f64 };
    (string) => { String };
    (required $type:ty) => { $type };
    (optional $type:ty) => { Option<$type> };
    (repeated $type:ty) => { Vec<$type> };
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use crate::wire::{MessageId, Subscribe};

    #[test]
    fn labels_tags_and_options_reach_the_encoding() {
        let id = MessageId { entry: 7, ack_set: vec![1, 2], ..MessageId::default() };
        assert_eq!(id.encode_to_vec(), [1 << 3, 0, 2 << 3, 7, 5 << 3, 1, 5 << 3, 2]);
        assert!(Subscribe::default().durable());
    }
}

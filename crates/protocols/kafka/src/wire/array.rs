//! An array whose first elements may be encoded already, so that responses can share their bytes.

use std::fmt;
use std::ops::{Deref, DerefMut};

use bytes::Bytes;

use super::{DecodeError, Reader, Wire, Writer};

/// An array on the wire. As a `Vec`, it has only the elements that are not encoded; a decoded one has no others.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct Array<T> {
    encoded: Vec<Bytes>,
    encoded_count: usize,
    values: Vec<T>,
}

impl<T> Array<T> {
    /// `count` elements, in the version in which the message is sent.
    pub(crate) fn encoded(encoded: Vec<Bytes>, count: usize) -> Array<T> {
        Array { encoded, encoded_count: count, values: Vec::new() }
    }
}

impl<T: fmt::Debug> fmt::Debug for Array<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.encoded_count > 0 {
            write!(f, "{} encoded, and ", self.encoded_count)?;
        }
        self.values.fmt(f)
    }
}

impl<T> From<Vec<T>> for Array<T> {
    fn from(values: Vec<T>) -> Array<T> {
        Array { encoded: Vec::new(), encoded_count: 0, values }
    }
}

impl<T> FromIterator<T> for Array<T> {
    fn from_iter<I: IntoIterator<Item = T>>(values: I) -> Array<T> {
        Vec::from_iter(values).into()
    }
}

impl<T> IntoIterator for Array<T> {
    type Item = T;
    type IntoIter = std::vec::IntoIter<T>;

    fn into_iter(self) -> Self::IntoIter {
        self.values.into_iter()
    }
}

impl<'a, T> IntoIterator for &'a mut Array<T> {
    type Item = &'a mut T;
    type IntoIter = std::slice::IterMut<'a, T>;

    fn into_iter(self) -> Self::IntoIter {
        self.values.iter_mut()
    }
}

impl<T> Deref for Array<T> {
    type Target = Vec<T>;

    fn deref(&self) -> &Vec<T> {
        &self.values
    }
}

impl<T> DerefMut for Array<T> {
    fn deref_mut(&mut self) -> &mut Vec<T> {
        &mut self.values
    }
}

impl<T: Wire> Wire for Array<T> {
    fn decode(reader: &mut Reader, nullable: bool) -> Result<Self, DecodeError> {
        Vec::decode(reader, nullable).map(Array::from)
    }

    fn encode(&self, writer: &mut Writer, _nullable: bool) {
        writer.length(Some(self.encoded_count + self.values.len()), false);
        self.encoded.iter().for_each(|bytes| writer.raw(bytes));
        self.values.iter().for_each(|value| value.encode(writer, false));
    }

    fn bytes_min(version: i16, flexible: bool) -> usize {
        Vec::<T>::bytes_min(version, flexible)
    }
}

//! Memory for writes and reads: huge pages, mapped files and buffers.

pub(crate) mod buffers;
pub(crate) mod chunk;
pub(crate) mod huge_page;
pub(crate) mod mapping;
pub(crate) mod pages;
pub(crate) mod prefetch;

//! The admin listener with TLS.

//! Text that comes from people. Every small file that they write is read here, so that all of them are understood alike;
//! and their words pass through here before a log or a terminal shows them.
//!
//! | module | owns |
//! |---|---|
//! | [`encoding`] | UTF-8, UTF-16 and byte-order marks |
//! | [`secret`] | files with a login, a password, a token or a shared secret |
//! | [`pem`] | files with certificates and keys |
//! | [`x509`] | the fields of a certificate or a public key |
//! | [`escape`] | characters that a terminal or a reader of logs would obey |

pub mod encoding;
pub mod escape;
pub mod pem;
pub mod secret;
pub mod x509;

//! A cluster of the last release is upgraded node by node under load.

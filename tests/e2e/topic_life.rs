//! A topic has one name, one retention and one life, whichever protocol asks.

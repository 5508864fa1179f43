//! A damaged journal file on one node of three never replaces the sound replicas.

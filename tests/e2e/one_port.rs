//! A cluster with all protocols needs one port between its nodes.

//! Tests of exports, imports and failover, on two trees without any I/O.

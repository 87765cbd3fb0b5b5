//! A service is its name, whichever layout its instances use.
//!
//! These tests form one table. It has a row for every way to register (`ways.rs`), alone and beside
//! a native instance, in both modes. The other files add the columns. Each cell must give the same
//! result as for a native instance, unless its column lists an exception with a reason.

mod counts;
mod grants;
mod policies;
mod readers;
mod subscribe;
mod table;
mod ways;

//! Checks that the public Rust paths of every release still compile, with their released types.
//!
//! Nothing here is called, so the compiler checks the code but generates none. If a statement no
//! longer compiles, do not edit it. Restore the name or the signature in a `compat` module.
//!
//! `exceptions.txt` lists the released paths that are left out.

#![allow(warnings, clippy::all, reason = "generated code that uses deprecated names")]

/// Stands for a value of any type.
fn any<T>() -> T {
    unreachable!("this module is only compiled")
}

/// Stands for `.await`, which takes longer to compile.
fn awaited<F: Future>(_: F) -> F::Output {
    any()
}

#[rustfmt::skip]
mod v0_1_0;
#[rustfmt::skip]
mod v0_2_0;
#[rustfmt::skip]
mod v0_3_0;
#[rustfmt::skip]
mod v0_4_0;
#[rustfmt::skip]
mod v0_5_0;
#[rustfmt::skip]
mod v0_6_0;
#[rustfmt::skip]
mod v0_7_0;
#[rustfmt::skip]
mod v0_8_0;
#[rustfmt::skip]
mod v0_9_0;
#[rustfmt::skip]
mod v0_10_0;
#[rustfmt::skip]
mod v0_11_0;
#[rustfmt::skip]
mod v0_12_0;
#[rustfmt::skip]
mod v0_13_0;

//! Links the debug build of `weft` at a fixed address.
//!
//! Otherwise the loader spends half of each command on its 300,000 relocations, and tests run the program very often.
//! Release builds keep their random addresses.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let is = |name, value| std::env::var(name).is_ok_and(|found| found == value);
    if is("PROFILE", "debug") && is("CARGO_CFG_TARGET_ENV", "gnu") {
        println!("cargo::rustc-link-arg-bins=-no-pie");
    }
}

//! The daemon's only source of randomness. The state machines get seeds from it.

/// Returns random bytes from the kernel, for keys, boot IDs and seeds.
pub(super) fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).expect("invariant: getrandom(2) works on every supported kernel");
    bytes
}

//! Randomness. The state machines have none of their own, and get seeds from here.

/// Returns random bytes from the kernel, for keys, boot IDs and seeds.
pub(super) fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).expect("invariant: getrandom(2) works on every supported kernel");
    bytes
}

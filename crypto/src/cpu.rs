//! Detects the CPU's instructions for AES. The result never changes while the process runs.

/// Returns whether the CPU has instructions for AES-GCM. Without them, it is slower than ChaCha20-Poly1305.
pub(crate) fn has_aes() -> bool {
    cfg_select! {
        target_arch = "x86_64" => {
            use std::arch::is_x86_feature_detected as has;
            has!("aes") && has!("pclmulqdq")
        }
        target_arch = "aarch64" => {
            use std::arch::is_aarch64_feature_detected as has;
            has!("aes") && has!("pmull")
        }
        _ => { false }
    }
}

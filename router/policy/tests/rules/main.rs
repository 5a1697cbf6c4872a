//! Compares the evaluator, the compiled rules, the kernel and recorded verdicts with each other.

#![allow(clippy::unwrap_used, reason = "test harness: malformed data must fail the test")]

mod conformance;
mod kernel;
mod random;

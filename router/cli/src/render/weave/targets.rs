//! The addresses that this node dials.

use itertools::Itertools;
use weft_api::status::Target;

use super::super::clean;

/// Renders `weft status targets`: one target per line, in the form that `weft forget` accepts.
pub(crate) fn targets(targets: &[Target]) -> String {
    targets.iter().map(|target| clean(&target.target)).sorted().map(|text| text + "\n").collect()
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use weft_api::status::ConnectionState;

    /// Returns two targets.
    pub(in crate::render) fn example() -> Vec<Target> {
        ["h9:7000", "10.99.0.2"]
            .map(|target| Target {
                target: target.into(),
                state: ConnectionState::Connecting,
                peer: None,
            })
            .into()
    }

    pub(in crate::render) const EXAMPLE: &str = "10.99.0.2\nh9:7000\n";

    #[test]
    fn targets_are_listed_one_per_line() {
        assert_eq!(targets(&example()), EXAMPLE);
    }
}

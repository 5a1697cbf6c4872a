//! The output of `weft check`.

use weft_api::check::{Check, Row, State};

use super::clean;

/// Returns a line for each check. The command that helps is at the end, so that it is easy to copy.
pub(crate) fn checks(checks: &[Check]) -> String {
    let width = checks.iter().map(|check| check.name.len()).max().unwrap_or(0);
    let line = |check: &Check| {
        let Row { name, state, message, cure } = check.clone().into();
        let state = match state {
            State::Ok => "ok  ",
            State::Warn => "warn",
            State::Fail => "FAIL",
        };
        let cure = cure.map(|cure| format!(". Run: {}", clean(&cure)));
        format!("{state} {name:<width$} {}{}\n", clean(&message), cure.unwrap_or_default())
    };
    checks.iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use weft_api::diagnosis::Diagnosis;

    use super::*;

    #[test]
    fn line_ends_with_the_cure() {
        let found = [
            Check::ok("port", "UDP port 6783 is free"),
            Check::fail("kernel", Diagnosis::new("no TUN").run("modprobe tun")),
        ];
        let expected = "\
ok   port   UDP port 6783 is free
FAIL kernel no TUN. Run: modprobe tun
";
        assert_eq!(checks(&found), expected);
    }
}

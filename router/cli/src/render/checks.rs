//! The output of `weft check`.

use weft_api::check::{Check, State};

use super::{clean, width};

/// Returns a line for each check. The command that helps is at the end, so that it is easy to copy.
pub(crate) fn checks(checks: &[Check]) -> String {
    let names: Vec<_> = checks.iter().map(|check| check.name.to_owned()).collect();
    let width = width(&names, 0);
    let line = |check: &Check| {
        let state = match check.state {
            State::Ok => "ok  ",
            State::Warn => "warn",
            State::Fail => "FAIL",
        };
        let cure = check.cure.as_ref().map(|cure| format!(". Run: {}", clean(cure)));
        let (name, message) = (check.name, clean(&check.message));
        format!("{state} {name:<width$} {message}{}\n", cure.unwrap_or_default())
    };
    checks.iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_ends_with_the_cure() {
        let found = [
            Check::ok("port", "UDP port 6783 is free"),
            Check::bad("kernel", State::Fail, "no TUN", "modprobe tun"),
        ];
        let expected = "\
ok   port   UDP port 6783 is free
FAIL kernel no TUN. Run: modprobe tun
";
        assert_eq!(checks(&found), expected);
    }
}

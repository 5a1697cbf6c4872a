//! Converts times to and from text.

use jiff::Timestamp;

/// Returns a Unix time as text in UTC: `2026-08-06 18:55:38 UTC`.
///
/// `seconds` may come from other nodes. A time after the year 9999 becomes the end of that year.
pub fn utc(seconds: u64) -> String {
    let time = i64::try_from(seconds).ok().and_then(|seconds| Timestamp::from_second(seconds).ok());
    time.unwrap_or(Timestamp::MAX).strftime("%F %T UTC").to_string()
}

/// Parses a time of the Kubernetes API, for example `2026-08-06T18:55:38Z`. Returns `None` for any
/// other text and for times before 1970.
pub fn parse_utc(text: &str) -> Option<u64> {
    text.parse::<Timestamp>().ok()?.as_second().try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::{parse_utc, utc};

    #[test]
    fn times_are_converted_in_both_directions() {
        for (seconds, text) in
            [(0, "1970-01-01 00:00:00 UTC"), (1_786_042_538, "2026-08-06 18:55:38 UTC")]
        {
            assert_eq!(utc(seconds), text);
            let written = text.replace(" UTC", "Z").replace(' ', "T");
            assert_eq!(parse_utc(&written), Some(seconds), "{written}");
        }
        for text in ["", "Z", "2026-08-06", "0000-00-00T00:00:00Z", "2026-13-06T18:55:38Z", "T:Z"] {
            assert_eq!(parse_utc(text), None, "{text}");
        }
        assert!(utc(u64::MAX).ends_with(" UTC"));
    }
}

//! Switches, durations, and choices among words.

use std::time::Duration;

/// The words for a switch that is on, in any case.
pub const ON: [&str; 5] = ["on", "true", "yes", "1", "enabled"];
/// The words for a switch that is off, in any case.
pub const OFF: [&str; 6] = ["off", "false", "no", "0", "disabled", "none"];

/// Parses a switch.
///
/// # Errors
/// The rule.
pub fn switch(text: &str) -> Result<bool, String> {
    choice(text, &["on", "off"]).map(|word| word == "on")
}

/// Returns whether a text looks like a keyword, so that it is probably not meant as the name of a host or an interface.
pub fn is_keyword(text: &str) -> bool {
    const OTHERS: [&str; 6] = ["auto", "default", "all", "any", "always", "never"];
    ON.iter().chain(&OFF).chain(&OTHERS).any(|word| word.eq_ignore_ascii_case(text))
}

/// Returns the word that a text stands for, in any case. All words for a switch stand for `on` or `off`.
///
/// # Errors
/// The valid words, and the nearest one.
pub fn choice<'a>(text: &str, words: &[&'a str]) -> Result<&'a str, String> {
    let is = |word: &&str| word.eq_ignore_ascii_case(text);
    let means = |word: &&str| {
        is(word) || [&ON[..], &OFF].iter().any(|same| same[0] == *word && same.iter().any(is))
    };
    words.iter().copied().find(means).ok_or_else(|| {
        let (last, others) = words.split_last().unwrap_or((&"", &[]));
        let hint =
            nearest(text, words.iter().copied()).map(|word| format!("; did you mean {word}?"));
        format!("must be {} or {last}{}", others.join(", "), hint.unwrap_or_default())
    })
}

/// Returns the word that a mistyped text probably means. The two may differ in case and punctuation, and in one letter
/// out of four. One may also be a prefix of the other that has more than half of its length.
pub fn nearest<'a>(text: &str, words: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    const MAX_LEN: usize = 100;
    let bare = |text: &str| text.replace(['-', '_', ' '], "").to_lowercase();
    let text = Some(bare(text)).filter(|text| text.len() <= MAX_LEN)?;
    let near = words.into_iter().filter_map(|word| {
        let other = bare(word);
        let distance = strsim::osa_distance(&text, &other);
        let (short, long) = (text.len().min(other.len()), text.len().max(other.len()));
        let is_most = short >= 4
            && 2 * short > long
            && (text.starts_with(&other) || other.starts_with(&text));
        (distance <= long / 4 || is_most).then_some((distance, word))
    });
    near.min_by_key(|(distance, _)| *distance).map(|(_, word)| word)
}

/// Parses a duration, such as `45s` or `1h30m`. A number alone means seconds.
///
/// # Errors
/// The rule.
pub fn duration(text: &str) -> Result<Duration, &'static str> {
    const UNITS: [(char, u64); 4] = [('s', 1), ('m', 60), ('h', 3600), ('d', 86_400)];
    let number = |digits: &str| digits.trim().parse::<u32>().ok().map(u64::from);
    let part = |part: &str| {
        let (digits, seconds) =
            UNITS.iter().find_map(|(unit, seconds)| Some((part.strip_suffix(*unit)?, seconds)))?;
        Some(number(digits)? * seconds)
    };
    let parts = text.split_inclusive(char::is_alphabetic).map(part);
    let sum = || parts.into_iter().try_fold(0_u64, |sum, part| sum.checked_add(part?));
    let seconds =
        number(text).or_else(sum).filter(|seconds| !text.is_empty() && *seconds <= u32::MAX.into());
    seconds
        .map(Duration::from_secs)
        .ok_or("must be a whole number with the unit s, m, h or d, such as 30m")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn words_are_read_in_any_case_and_slips_get_a_suggestion() {
        assert_eq!(
            ["TRUE", "Yes", "0", "off"].map(switch),
            [Ok(true), Ok(true), Ok(false), Ok(false)]
        );
        assert_eq!(choice("false", &["auto", "on", "off"]), Ok("off"));
        assert_eq!(choice("no", &["cut", "keep"]), Err("must be cut or keep".into()));
        assert_eq!(
            choice("warning", &["error", "warn", "info"]),
            Err("must be error, warn or info; did you mean warn?".into())
        );
        assert_eq!(nearest("NetworkPolciy", ["Namespace", "NetworkPolicy"]), Some("NetworkPolicy"));
        assert_eq!(["Node", "Job", "PodTemplate"].map(|kind| nearest(kind, ["Pod"])), [None; 3]);
    }

    #[test]
    fn durations_that_could_be_misread_are_refused() {
        for text in ["", "m", "1.5h", "5ms", "1M", "1h30", "-1s", "99999999d"] {
            assert!(duration(text).is_err(), "{text}");
        }
    }

    proptest! {
        #[test]
        fn duration_is_the_sum_of_its_parts(days in 0..9999_u64, minutes in 0..999_u64, seconds in 0..999_u64) {
            let sum = Duration::from_secs(86_400 * days + 60 * minutes + seconds);
            prop_assert_eq!(duration(&format!("{days}d{minutes}m {seconds}s")), Ok(sum));
            prop_assert_eq!(duration(&sum.as_secs().to_string()), Ok(sum));
        }

        #[test]
        fn word_with_one_slip_is_found_but_not_accepted(word in "[a-m]{5,20}", at in 0..5_usize, other in "[n-z]") {
            let mut slip = word.clone();
            slip.replace_range(at..=at, &other);
            prop_assert_eq!(choice(&slip, &["0000", &word]), Err(format!("must be 0000 or {word}; did you mean {word}?")));
            prop_assert_eq!(choice(&word.to_uppercase(), &["0000", &word]), Ok(&*word));
        }

        #[test]
        fn any_text_is_answered(text in "[0-9smhd +ä]{0,24}|.*") {
            prop_assert!(duration(&text).is_err() || text.contains(|c: char| c.is_ascii_digit()));
            prop_assert_eq!(switch(&text).is_ok(), [&ON[..], &OFF].concat().contains(&&*text.to_ascii_lowercase()));
        }
    }
}

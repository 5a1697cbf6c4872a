//! Tables with headings, and the formats of their cells.

use std::time::Duration;

use itertools::Itertools;

use super::width;

/// Returns a table. Empty columns are left out, and those whose heading begins with `>` are aligned to the right.
pub(crate) fn table<const N: usize>(
    headings: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> String {
    let rows = Vec::from_iter(rows);
    if rows.is_empty() {
        return "none\n".to_owned();
    }
    let titles = headings.map(|heading| heading.trim_start_matches('>').to_owned());
    let widths: [usize; N] = std::array::from_fn(|column| {
        let longest = width(rows.iter().map(|row| &row[column]), 0);
        if longest == 0 { 0 } else { width([&titles[column]], longest) }
    });
    let line = |row: &[String; N]| {
        let cells = row.iter().zip(widths).zip(headings).filter(|((_, width), _)| *width > 0);
        let mut cells = cells.map(|((text, width), heading)| {
            let space = " ".repeat(width.saturating_sub(text.chars().count()));
            if heading.starts_with('>') { space + text } else { format!("{text}{space}") }
        });
        format!("{}\n", cells.join("  ").trim_end())
    };
    std::iter::once(&titles).chain(&rows).map(line).collect()
}

/// Returns a number with separators: `1,048,576`.
pub(crate) fn grouped(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// Returns a duration in its largest unit: `42 s`, `3 min`, `5 h`, `12 days`.
pub(super) fn rounded(duration: Duration) -> String {
    let seconds = duration.as_secs();
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7_200 => format!("{} min", seconds / 60),
        7_200..172_800 => format!("{} h", seconds / 3_600),
        _ => format!("{} days", seconds / 86_400),
    }
}

/// Returns a round-trip time in milliseconds, with about three digits.
pub(crate) fn millis(microseconds: u64) -> String {
    match microseconds {
        0..100_000 => format!("{}.{:02} ms", microseconds / 1000, microseconds % 1000 / 10),
        _ => format!("{} ms", microseconds / 1000),
    }
}

/// Returns a rate in bits a second, with three digits: `12.3 Mbit/s`.
pub(crate) fn rate(bits: u64) -> String {
    let (unit, name) = match bits {
        0 => return "0".to_owned(),
        1..1_000 => return format!("{bits} bit/s"),
        1_000..1_000_000 => (1_000, "kbit/s"),
        1_000_000..1_000_000_000 => (1_000_000, "Mbit/s"),
        _ => (1_000_000_000, "Gbit/s"),
    };
    match bits / (unit / 100) {
        hundredths @ ..1_000 => format!("{}.{:02} {name}", hundredths / 100, hundredths % 100),
        hundredths @ ..10_000 => format!("{}.{} {name}", hundredths / 100, hundredths % 100 / 10),
        hundredths => format!("{} {name}", hundredths / 100),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_aligned_and_empty_ones_left_out() {
        let rows = vec![
            ["h1".to_owned(), String::new(), "7".to_owned(), "x".to_owned()],
            ["höst2".to_owned(), String::new(), "1,204".to_owned(), String::new()],
        ];
        let expected = "\
NODE    PODS  MORE
h1         7  x
höst2  1,204
";
        assert_eq!(table(["NODE", "PATH", ">PODS", "MORE"], rows), expected);
        assert_eq!(table(["NODE"], []), "none\n");
    }

    #[test]
    fn numbers_are_readable() {
        assert_eq!([0, 999, 1000, 1_048_576].map(grouped), ["0", "999", "1,000", "1,048,576"]);
        let durations = [0, 119, 120, 7_199, 7_200, 172_800].map(Duration::from_secs).map(rounded);
        assert_eq!(durations, ["0 s", "119 s", "2 min", "119 min", "2 h", "2 days"]);
        assert_eq!([42, 12_345, 123_456].map(millis), ["0.04 ms", "12.34 ms", "123 ms"]);
        let rates = [0, 999, 1_234, 12_345_678, 123_456_789, 9_876_543_210].map(rate);
        let expected =
            ["0", "999 bit/s", "1.23 kbit/s", "12.3 Mbit/s", "123 Mbit/s", "9.87 Gbit/s"];
        assert_eq!(rates, expected);
    }
}

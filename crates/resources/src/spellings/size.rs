//! Sizes as people write them: `4Mi`, `16 MB`, `4096`.

use super::Misspelt;

/// Reads a number of bytes: digits, perhaps with a fraction, and a suffix in powers of 1024 (`Ki`, `Mi`, `Gi`, `Ti`) or
/// of 1000 (`k`, `M`, `G`, `T`), with or without a `B`. A negative number means no limit and is [`u64::MAX`].
///
/// # Errors
/// [`Misspelt`] for anything else.
pub fn size(text: &str) -> Result<u64, Misspelt> {
    read(text.trim()).map_err(|reason| Misspelt::new(text, "a size", reason))
}

fn read(text: &str) -> Result<u64, &'static str> {
    if let Some(rest) = text.strip_prefix('-') {
        return read(rest).map(|_| u64::MAX);
    }

    let end = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let (number, suffix) = text.split_at(end);
    let suffix = suffix.trim().to_ascii_lowercase();
    let unit: u64 = match suffix.strip_suffix('b').unwrap_or(&suffix) {
        "" => 1,
        "k" => 1_000,
        "m" => 1_000_000,
        "g" => 1_000_000_000,
        "t" => 1_000_000_000_000,
        "ki" => 1 << 10,
        "mi" => 1 << 20,
        "gi" => 1 << 30,
        "ti" => 1 << 40,
        _ => return Err("the unit is not one of Ki, Mi, Gi, Ti, k, M, G, T"),
    };

    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if whole.is_empty() || fraction.contains('.') {
        return Err("there is no number");
    }
    const TOO_LARGE: &str = "it is too large";

    let whole: u64 = whole.parse().map_err(|_| TOO_LARGE)?;
    let mut total = u128::from(whole) * u128::from(unit);
    let mut position = u128::from(unit);
    for digit in fraction.bytes() {
        total += u128::from(digit - b'0') * position / 10;
        position /= 10;
    }
    u64::try_from(total).map_err(|_| TOO_LARGE)
}

#[cfg(test)]
mod tests {
    use super::size;

    #[test]
    fn sizes() {
        for (text, bytes) in [
            ("4096", 4096),
            ("4Mi", 4 << 20),
            ("4Ki", 4096),
            ("4 MB", 4_000_000),
            ("64kib", 64 << 10),
            ("65536B", 65_536),
            ("1.5Mi", 3 << 19),
            ("16M", 16_000_000),
            ("2 G", 2_000_000_000),
            ("-1", u64::MAX),
            ("0", 0),
        ] {
            assert_eq!(size(text), Ok(bytes), "{text}");
        }
        for text in
            ["", "Mi", "4 parsecs", "four", "1.2.3", "-", "99999999999999999999", "99999999Ti"]
        {
            assert!(size(text).is_err(), "{text}");
        }
    }
}

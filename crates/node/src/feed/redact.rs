//! Removes secret values from a message. Many more people can read the status of a resource than its Secrets.

use std::collections::BTreeSet;

const MASK: &str = "***";
/// Shorter parts of a value are mostly ordinary words and numbers.
const WORD_BYTES_MIN: usize = 3;
const CHARACTERS_MAX: usize = 600;

/// `text` on one line, without `secrets` and their words: a driver may quote only a part of a connection string.
pub(super) fn redact(text: &str, secrets: &BTreeSet<String>) -> String {
    let is_separator = |character: char| !character.is_alphanumeric();
    let mut text = text.to_owned();
    let mut words = BTreeSet::new();
    for secret in secrets.iter().map(|secret| secret.trim()).filter(|secret| !secret.is_empty()) {
        if secret.len() >= WORD_BYTES_MIN {
            text = text.replace(secret, MASK);
        }
        let telling = secret
            .split(is_separator)
            .filter(|word| word.len() >= WORD_BYTES_MIN || *word == secret);
        words.extend(telling.map(str::to_lowercase));
    }

    let mut redacted = String::new();
    for piece in text.split_inclusive(is_separator) {
        let word = piece.trim_end_matches(is_separator);
        redacted.push_str(if words.contains(&word.to_lowercase()) { MASK } else { word });
        redacted.push_str(&piece[word.len()..]);
    }
    redacted.replace(char::is_control, " ").chars().take(CHARACTERS_MAX).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn values_and_their_parts_are_masked() {
        let secrets = ["pg://ann:Hunter2@vault7/x", "a!b?c\n", "7", ""].map(str::to_owned).into();
        let text = "ann cannot log in to vault7 with \"hunter2\",\na!b?c or 7 in 17 s";
        assert_eq!(
            super::redact(text, &secrets),
            "*** cannot log in to *** with \"***\", *** or *** in 17 s"
        );
    }
}

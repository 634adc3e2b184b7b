//! Splits Rust source into tokens, for the rules that must tell code from comments and strings.
//!
//! A parser such as `syn` would take longer to build, and to run unoptimised, than all of tidy does.

/// A word, a literal, a lifetime, `::`, or one other character.
#[derive(Clone, Copy, Debug)]
pub(super) struct Token<'a> {
    pub(super) text: &'a str,
    pub(super) line: usize,
    /// Whether it is a name or a keyword.
    pub(super) is_word: bool,
    /// The index of the token after it; for an opening bracket, after the closing one.
    next: usize,
}

/// The tokens of a file, without its comments.
pub(super) struct Tokens<'a>(Vec<Token<'a>>);

impl<'a> Tokens<'a> {
    pub(super) fn of(source: &'a str) -> Self {
        let bytes = source.as_bytes();
        let mut tokens: Vec<Token<'a>> = Vec::new();
        let mut open_brackets = Vec::new();
        let mut line = 1;
        let mut at = 0;
        while at < bytes.len() {
            if matches!(bytes[at], b' ' | b'\n' | b'\t' | b'\r') {
                line += usize::from(bytes[at] == b'\n');
                at += 1;
                continue;
            }

            let (kind, length) = piece(&source[at..]);
            let text = &source[at..at + length];
            if kind != Kind::Comment {
                let next = tokens.len() + 1;
                match bytes[at] {
                    b'(' | b'[' | b'{' => open_brackets.push(tokens.len()),
                    b')' | b']' | b'}' => {
                        if let Some(open) = open_brackets.pop() {
                            tokens[open].next = next;
                        }
                    }
                    _ => {}
                }

                let is_word = kind == Kind::Word;
                let name =
                    if is_word && length > 2 && bytes[at + 1] == b'#' { &text[2..] } else { text };
                tokens.push(Token { text: name, line, is_word, next });
            }

            if matches!(kind, Kind::Comment | Kind::Literal) {
                line += text.matches('\n').count();
            }
            at += length;
        }
        Self(tokens)
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// The token at `index`. Beyond the end there are empty ones, so that looking ahead needs no check.
    pub(super) fn at(&self, index: usize) -> Token<'a> {
        if index < self.0.len() {
            self.0[index]
        } else {
            Token { text: "", line: 0, is_word: false, next: index + 1 }
        }
    }

    pub(super) fn text(&self, index: usize) -> &'a str {
        self.at(index).text
    }

    /// The text of the token before `index`.
    pub(super) fn before(&self, index: usize) -> &'a str {
        index.checked_sub(1).map_or("", |index| self.text(index))
    }

    /// The index after the token at `index`, or after the brackets that open there.
    pub(super) fn after(&self, index: usize) -> usize {
        self.at(index).next
    }

    /// The first of `wanted` from `index` on that is not in deeper brackets, or else the end of the enclosing ones.
    pub(super) fn find(&self, mut index: usize, wanted: &[&str]) -> usize {
        loop {
            let text = self.text(index);
            if wanted.contains(&text) || matches!(text, "" | ")" | "]" | "}") {
                return index;
            }
            index = self.after(index);
        }
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Comment,
    Word,
    Literal,
    Punctuation,
}

/// What `rest` begins with, and its length.
fn piece(rest: &str) -> (Kind, usize) {
    match rest.as_bytes() {
        [b'/', b'/', ..] => (Kind::Comment, rest.find('\n').unwrap_or(rest.len())),
        [b'/', b'*', ..] => (Kind::Comment, block_comment_length(rest.as_bytes())),
        [b':', b':', ..] => (Kind::Punctuation, 2),
        [b'"', ..] => (Kind::Literal, quoted_length(rest.as_bytes())),
        [b'\'', ..] => (Kind::Literal, character_or_lifetime_length(rest)),
        [b'0'..=b'9', ..] => (Kind::Literal, word_length(rest)),
        [b'a'..=b'z' | b'A'..=b'Z' | b'_', ..] => word_or_raw_string(rest),
        _ => (Kind::Punctuation, rest.chars().next().map_or(1, char::len_utf8)),
    }
}

fn word_length(rest: &str) -> usize {
    let bytes = rest.as_bytes();
    let mut length = 0;
    while length < bytes.len()
        && matches!(bytes[length], b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'_')
    {
        length += 1;
    }
    length
}

fn word_or_raw_string(rest: &str) -> (Kind, usize) {
    let length = word_length(rest);
    if length > 2 || !matches!(&rest[..length], "r" | "br" | "cr") {
        return (Kind::Word, length);
    }

    let after_hashes = rest[length..].trim_start_matches('#');
    let hashes = rest.len() - length - after_hashes.len();
    let Some(content) = after_hashes.strip_prefix('"') else {
        // A raw name, such as `r#type`.
        return (Kind::Word, length + hashes + word_length(after_hashes));
    };
    let closing = format!("\"{}", "#".repeat(hashes));
    let end = content.find(&closing).map_or(content.len(), |at| at + closing.len());
    (Kind::Literal, rest.len() - content.len() + end)
}

/// The length of a literal that ends with the quote that it begins with.
fn quoted_length(bytes: &[u8]) -> usize {
    let mut at = 1;
    while at < bytes.len() && bytes[at] != bytes[0] {
        at += if bytes[at] == b'\\' { 2 } else { 1 };
    }
    bytes.len().min(at + 1)
}

fn character_or_lifetime_length(rest: &str) -> usize {
    let mut following = rest.chars().skip(1);
    if following.next() == Some('\\') || following.next() == Some('\'') {
        quoted_length(rest.as_bytes())
    } else {
        1 + word_length(&rest[1..])
    }
}

fn block_comment_length(bytes: &[u8]) -> usize {
    let mut depth = 1;
    let mut at = 2;
    while depth > 0 && at < bytes.len() {
        match bytes[at..] {
            [b'/', b'*', ..] => {
                depth += 1;
                at += 2;
            }
            [b'*', b'/', ..] => {
                depth -= 1;
                at += 2;
            }
            _ => at += 1,
        }
    }
    at
}

#[cfg(test)]
mod tests {
    use super::Tokens;

    #[test]
    fn comments_and_literals_hide_their_words() {
        let source =
            "a // b\n/* c /* d */ e */ \"f \\\" g\" r#\"h \" i\"# '\"' j '\\'' &'k l r#type";
        let tokens = Tokens::of(source);
        let words = (0..tokens.len()).map(|at| tokens.at(at)).filter(|token| token.is_word);
        let words = Vec::from_iter(words.map(|token| (token.text, token.line)));
        assert_eq!(words, [("a", 1), ("j", 2), ("l", 2), ("type", 2)]);
    }

    #[test]
    fn a_search_skips_deeper_brackets_and_ends_with_its_own() {
        let tokens = Tokens::of("( [a, b] c , d ) ,");
        assert_eq!(tokens.before(tokens.find(1, &[","])), "c");
        assert_eq!(tokens.text(tokens.find(8, &[","])), ")");
    }
}

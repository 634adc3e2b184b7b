//! The characters that look like a space or like nothing, and so cause mistakes that nobody sees.

/// The name of a character that looks like a blank or is invisible, but is not a blank to a parser.
pub(crate) fn hidden_character(c: char) -> Option<&'static str> {
    Some(match c {
        '\u{a0}' | '\u{202f}' | '\u{2007}' => "a no-break space",
        '\u{200b}' | '\u{2060}' | '\u{feff}' => "a zero-width space",
        '\u{2000}'..='\u{2006}' | '\u{2008}'..='\u{200a}' | '\u{3000}' => "a wide space",
        '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' => "a mark for the direction of text",
        _ => return None,
    })
}

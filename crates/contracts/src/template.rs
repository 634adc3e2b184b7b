//! Templates with variables in braces, as paths and the URLs of servers have them.

/// A text that is split at its variables. There is one text more than there are names.
pub(crate) struct Template<'a> {
    /// What stands around the variables.
    pub(crate) texts: Vec<&'a str>,
    /// The names of the variables.
    pub(crate) names: Vec<&'a str>,
}

impl<'a> Template<'a> {
    pub(crate) fn new(text: &'a str) -> Self {
        let mut texts = Vec::new();
        let mut names = Vec::new();
        let mut rest = text;
        while let Some((text, after)) = rest.split_once('{')
            && let Some((name, after)) = after.split_once('}')
        {
            texts.push(text);
            names.push(name);
            rest = after;
        }
        texts.push(rest);
        Self { texts, names }
    }
}

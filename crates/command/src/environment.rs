//! The environment variables of a process.

/// Variables as pairs, so that tests need not touch the process's own.
#[derive(Clone, Debug, Default)]
pub struct Environment(Vec<(String, String)>);

impl Environment {
    /// The process's own variables; those that are not UTF-8 are left out.
    pub fn of_process() -> Self {
        let readable = |(name, value): (std::ffi::OsString, std::ffi::OsString)| {
            Some((name.into_string().ok()?, value.into_string().ok()?))
        };
        Self(std::env::vars_os().filter_map(readable).collect())
    }

    /// These variables and no others.
    pub fn of(pairs: &[(&str, &str)]) -> Self {
        pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    /// All variables, as name and value.
    pub fn pairs(&self) -> impl Iterator<Item = (String, String)> + '_ {
        self.0.iter().cloned()
    }

    /// The value of `name`; empty counts as unset.
    pub fn get(&self, name: &str) -> Option<&str> {
        let variable = self.0.iter().find(|(key, _)| key == name);
        variable.map(|(_, value)| value.as_str()).filter(|value| !value.is_empty())
    }

    /// Whether the variable `name` is set to nothing but white space.
    pub fn is_blank(&self, name: &str) -> bool {
        self.0.iter().any(|(key, value)| key == name && value.trim().is_empty())
    }
}

impl FromIterator<(String, String)> for Environment {
    fn from_iter<I: IntoIterator<Item = (String, String)>>(pairs: I) -> Self {
        Self(pairs.into_iter().collect())
    }
}

/// The variables that hold the admin token, strongest first.
pub const ADMIN_TOKEN_VARIABLES: [&str; 2] =
    ["OUTRIGGER__API__ADMIN_TOKEN", "OUTRIGGER_ADMIN_TOKEN"];

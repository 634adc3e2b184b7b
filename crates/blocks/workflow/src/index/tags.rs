//! The tags that a `Workflow` or `Saga` document derives from the input of an instance.

use crate::record::Instance;
use outrigger_resources::{json::Json, saga::Options};

/// The longest value of a derived tag. Every turn rewrites the record that has it.
const VALUE_BYTES_MAX: usize = 1_024;

impl Instance {
    /// A tag that the start has given stays as it is. So does one that `input` has no value for: a loop need not repeat the customer
    /// in each input.
    pub(crate) fn derive_tags(&mut self, options: &Options, input: Option<&str>) {
        let input = input.map_or(Json::NULL, |text| Json::or_text(text.as_bytes()));
        let scope = Json::from(serde_json::json!({})).with("input", input);
        for (name, template) in &options.tags {
            let is_derived = self.derived_tags.contains(name);
            if self.tags.contains_key(name) && !is_derived {
                continue;
            }
            let value = template.text(&scope).unwrap_or_default();
            if value.is_empty() || value.len() > VALUE_BYTES_MAX {
                continue;
            }
            self.tags.insert(name.clone(), value);
            if !is_derived {
                self.derived_tags.push(name.clone());
            }
        }
    }
}

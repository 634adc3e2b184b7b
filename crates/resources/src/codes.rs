//! The diagnostic codes of resource files, each with its cause and its remedy.
//!
//! Codes are stable: people search for them and scripts compare them. A code is never reused for another meaning, and a
//! code that is no longer reported keeps its line. The table below is the only source: `outrigger explain`, the
//! reference page and the remedies printed with an issue all come from it.

/// One code, as `outrigger explain` and the reference page show it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Code {
    /// `OUTR-nnnn`.
    pub id: &'static str,
    /// A short title.
    pub title: &'static str,
    /// The cause of the diagnostic.
    pub cause: &'static str,
    /// How to fix it.
    pub remedy: &'static str,
}

macro_rules! codes {
    ($($name:ident $id:literal $title:literal $cause:literal $remedy:literal)*) => {
        $(pub(crate) const $name: &Code =
            &Code { id: $id, title: $title, cause: $cause, remedy: $remedy };)*

        /// All codes of this crate, in order.
        pub const ALL: &[&Code] = &[$($name),*];
    };
}

codes! {
    FILE_UNREADABLE "OUTR-0101" "File cannot be read"
        "A path given for resources, configuration or a run file does not exist, or may not be read."
        "Check the path, and that this user may read it."
    FILE_TOO_LARGE "OUTR-0102" "File is too large"
        "A file is larger than 1 MiB, or a folder holds more than 4096 resource files."
        "Split it; resource files are small, so this may be the wrong file."
    NOT_UTF8 "OUTR-0103" "File is not UTF-8 text"
        "A file holds bytes that are not UTF-8. UTF-16 is read too, where the file begins with a byte order mark."
        "Save the file as UTF-8."
    SYNTAX "OUTR-0104" "YAML syntax error"
        "A document is not well-formed YAML or JSON. The other documents of the file are read all the same."
        "Fix the line shown; often it is the indentation, a tab, or a missing quote on the line before."
    TOO_COMPLEX "OUTR-0105" "Document is too deep or too big"
        "A document nests more than 48 levels deep, or has more than 100000 values once its aliases are expanded, or a file holds more than 10000 documents."
        "Split the document, or write out the aliases that multiply each other."
    DUPLICATE_KEY "OUTR-0106" "Key given twice"
        "A mapping has the same key twice, so one of the two values would be lost."
        "Remove one of the two."
    KEY_NOT_TEXT "OUTR-0107" "Key is not text"
        "A mapping has a list or another mapping as its key, or an alias is inside the value it refers to."
        "Use plain text as keys, and let no alias refer to what it is part of."
    NOT_A_RESOURCE "OUTR-0108" "Not a resource"
        "A document is not a mapping with `apiVersion` and `kind`."
        "Add `apiVersion: dapr.io/v1alpha1` and a `kind`, or move the file out of the resources folder."
    UNKNOWN_KIND "OUTR-0109" "Unknown kind"
        "A document has a `kind` that does not exist in its API."
        "Use Component, Configuration, Subscription, Resiliency, HTTPEndpoint or WorkflowAccessPolicy; with outrigger.dev/v1, Saga or Workflow."
    UNKNOWN_VERSION "OUTR-0110" "Unknown version of a kind"
        "A document has an `apiVersion` in which its kind does not exist."
        "Use dapr.io/v1alpha1; subscriptions exist in dapr.io/v2alpha1 too."
    FOREIGN "OUTR-0111" "Document of another system"
        "A document belongs to another API (for example to Kubernetes) and was left out."
        "Nothing, if the document is there on purpose."
    NOT_SERVED "OUTR-0112" "Kind is known but not supported"
        "A document is of a kind that this version keeps but does nothing with."
        "Remove it, or expect it to have no effect."
    UNKNOWN_FIELD "OUTR-0113" "Unknown field"
        "A field has a name that its kind does not know, so it has no effect."
        "Correct the name, or remove the field."
    WRONG_TYPE "OUTR-0114" "Wrong type of value"
        "A field holds a list where a text is needed, a text where a number is needed, or the like."
        "Write a value of the type that the message names."
    MISSING_FIELD "OUTR-0115" "Required field is missing"
        "A field without which the document means nothing is absent or empty."
        "Add the field."
    BAD_VALUE "OUTR-0116" "Value is not allowed here"
        "A field holds a value outside the range or the list of values that it can have."
        "Use one of the values that the message names."
    BAD_DURATION "OUTR-0117" "Not a duration"
        "A field that holds a duration holds something else."
        "Write a number and a unit, such as 500ms, 5s or 1h30m, or the ISO form, such as PT5S."
    BAD_NAME "OUTR-0118" "Name is not valid"
        "A name contains `/` or `%`, or is `.` or `..`: it could not be used in a URL."
        "Use letters, digits, dots and dashes."
    DUPLICATE_COMPONENT "OUTR-0119" "Two components with the same name"
        "Two components have the same name and namespace. The one read first is used."
        "Rename one of them, or remove it."
    UNKNOWN_BLOCK "OUTR-0120" "Component type names no known block"
        "The first part of a component's `spec.type` is not one of state, pubsub, bindings, secretstores, configuration, lock, crypto, conversation, middleware, nameresolution, workflow."
        "Correct the type."
    UNKNOWN_TYPE "OUTR-0121" "Component type resembles a known one"
        "A component's `spec.type` is not known, but one letter or two away from one that is."
        "Correct the type, unless it is a component of your own."
    DUPLICATE_ENTRY "OUTR-0122" "Metadata entry given twice"
        "A component or an endpoint has two entries with the same name. The last one is used."
        "Remove one of the two."
    VALUE_SOURCE "OUTR-0123" "No value, or more than one"
        "An entry has none, or more than one, of `value`, `secretKeyRef` and `envRef`. With several, `value` takes precedence over `envRef`, and `secretKeyRef` over both."
        "Give exactly one of the three."
    NO_SECRET_STORE "OUTR-0124" "Secret reference without a secret store"
        "An entry refers to a secret, but the document does not say in which store it is."
        "Add `auth: { secretStore: NAME }` at the top level of the document."
    SECRET_UNREADABLE "OUTR-0125" "Secret cannot be read"
        "A secret store did not give the secret that an entry refers to."
        "Check the secret's name and key, and that the store is loaded and allowed for this app."
    ENV_REFUSED "OUTR-0126" "Environment variable may not be used"
        "An `envRef` names a variable that holds this process's own secrets (such as `DAPR_*`, `APP_API_TOKEN` and `OUTRIGGER_ADMIN_TOKEN`), or is not a valid variable name."
        "Use a variable of another name."
    ENV_NOT_SET "OUTR-0127" "Environment variable is not set"
        "A file refers to an environment variable that this process does not have."
        "Set the variable before starting, or write the value."
    TEMPLATE "OUTR-0128" "Template cannot be filled"
        "A setting contains `{podName}`, but this process does not know its pod's name."
        "Set POD_NAME, or use {uuid} or {appID} instead."
    BAD_SETTING "OUTR-0129" "Component setting is malformed"
        "A component's metadata entry has a value of the wrong form for that setting."
        "Write a value of the form that the message names."
    MISSING_SETTING "OUTR-0130" "Component setting is missing"
        "A component lacks a metadata entry without which it cannot work."
        "Add the entry."
    BAD_TOPIC_SCOPES "OUTR-0131" "Topic scopes are malformed"
        "`publishingScopes` or `subscriptionScopes` is not of the form `app1=topic1,topic2;app2=topic3`, or names an app twice."
        "Give each app once, an equals sign, and its topics with commas between them; apps are separated by semicolons."
    ACTOR_STORES "OUTR-0132" "More than one actor state store"
        "Several state stores say `actorStateStore: \"true\"`, but actors can live in one only."
        "Leave the entry on one of them."
    BAD_STATUS_LIST "OUTR-0133" "Status codes are malformed"
        "A list of status codes is not made of numbers and ranges, or leaves the range of its protocol."
        "Write something like 429,500-599 (HTTP, 100 to 599) or 4,14 (gRPC, 0 to 16)."
    UNDEFINED_POLICY "OUTR-0134" "Policy is not defined"
        "A target names a policy that no loaded Resiliency document defines, so nothing protects it."
        "Define the policy, or correct its name."
    NO_EFFECT "OUTR-0135" "Has no effect"
        "A field is understood, but does nothing here."
        "Remove it."
    DUPLICATE_NAME "OUTR-0136" "Name given twice"
        "Two entries of a list, or two documents of a kind, have the same name where names must differ. The first counts."
        "Remove or rename one of them."
    BAD_URL "OUTR-0137" "Not an absolute http or https URL"
        "An HTTPEndpoint's `baseUrl` is not of the form http://host or https://host."
        "Write the whole URL, with its scheme."
    TAG_IGNORED "OUTR-0138" "YAML tag is ignored"
        "A value carries a YAML tag such as `!include` that means nothing here; the value is read without it."
        "Remove the tag."
    NOT_CONFIGURATION "OUTR-0139" "No configuration in the file"
        "A file given as configuration holds no document of kind Configuration, or holds something else besides."
        "Give files of kind Configuration to --config, and resources to --resources-path."
    RUN_FILE_VERSION "OUTR-0140" "Run file without a usable version"
        "A run file's `version` is missing or is not 1."
        "Write `version: 1`."
    NO_APPS "OUTR-0141" "Run file without apps"
        "A run file's `apps` is missing or empty, or none of its apps has a command."
        "Add at least one app with `appDirPath` and `command`."
    PORT_CLASH "OUTR-0143" "Port used twice"
        "Two settings of a run file ask for the same port."
        "Give each its own port, or leave ports out to have free ones chosen."
    NO_SUCH_PATH "OUTR-0144" "Path does not exist"
        "A run file names a file or folder that is not there. Paths of an app are relative to its `appDirPath`, and that to the run file."
        "Correct the path, or create it."
    HIDDEN_CHARACTER "OUTR-0145" "Character that only looks like a space"
        "A no-break space or another invisible character is where a space is required; text copied from web pages and chats has them."
        "Delete the character and type an ordinary space."
    PROTECTION_LOST "OUTR-0146" "Misspelt key in an access restriction"
        "A key is not known, but is among the keys that restrict access, or resembles one. Without it the app would be open, so the document is refused."
        "Correct the name, or remove the field."
    PASSED_OVER "OUTR-0147" "File is skipped"
        "A file in a resources folder looks like a resource file with another extension, such as `.yaml.txt`."
        "Rename it so that it ends in .yaml, .yml or .json."
    UNKNOWN_TARGET "OUTR-0148" "Unknown app or component"
        "`scopes` or the targets of a policy name an app or a component that is not there, so they have no effect."
        "Correct the name."
    NO_UNIT "OUTR-0149" "Number without a unit"
        "A duration in a policy is a bare number, which counts milliseconds, or a percentage is below one."
        "Write the unit: 5ms, 5s; and 50 for one half."
    UNFILLED "OUTR-0150" "Template that was not filled in"
        "A file has {{ }} where a value belongs: it is the template of a file, as Helm and others have them."
        "Have the template filled in, or write the value; text with braces of its own needs quotes."
    PROTECTION_NOT_SERVED "OUTR-0151" "Protection is not supported"
        "A file asks for a protection that this version does not give. The app would run without it, so the document is refused."
        "Remove the setting if the app may run without that protection."
    CURLY_QUOTES "OUTR-0152" "Typographic quotes"
        "A value stands in curly quotes, as word processors and web pages write them. YAML takes them for a part of the value."
        "Type straight quotes, or none."
    BAD_EXPRESSION "OUTR-0153" "Invalid expression"
        "An expression of a saga or a trigger is not valid CEL, or uses a variable or a step that its place does not have."
        "Correct it. A value is written as ${input.id}, and a condition that begins with ! needs quotes."
    BAD_SAGA "OUTR-0154" "Saga cannot run"
        "A saga or one of its steps has a field that is unknown, or parts that do not fit together."
        "Correct the document; docs/reference/saga.schema.json lists its fields."
    SAGA_CYCLE "OUTR-0155" "Saga runs itself"
        "A saga runs itself as a step, directly or through other sagas, so it would never end."
        "Remove one of these steps. A loop belongs in a workflow in code."
    BAD_ROUTE "OUTR-0156" "Route cannot be served"
        "A document of the gateway has a field that is unknown or not supported, or parts that do not fit together."
        "Correct the document; docs/concepts/gateway.md lists what is supported."
}

#[cfg(test)]
mod tests {
    use super::ALL;

    #[test]
    fn ids_ascend() {
        assert!(ALL.windows(2).all(|pair| pair[0].id < pair[1].id));
    }
}

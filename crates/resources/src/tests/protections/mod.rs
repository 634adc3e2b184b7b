//! Applies each kind of slip to each declared protection. The file is then refused, or means exactly what the right one means.
//!
//! No setting is named here: the right files are made from the examples in the declarations.

mod reference;
mod sample;

use crate::{Severity, protective::Form, slips::Slip};
use proptest::prelude::{ProptestConfig, any};
use sample::{Outcome, samples};

#[test]
fn the_right_files_load_and_each_setting_has_an_effect() {
    for sample in samples() {
        let name = sample.name();
        let right = sample.read(&sample.document.to_string());
        assert!(matches!(right, Outcome::Means(_)), "{name}: {right:?}");
        // Otherwise a slip could lose the setting without this test noticing.
        assert_ne!(sample.read(&sample.without().0.to_string()), right, "{name}");
    }
}

#[test]
fn a_list_is_understood_however_it_is_written() {
    for sample in
        samples().into_iter().filter(|sample| matches!(sample.setting.form, Form::List(_)))
    {
        let right = sample.read(&sample.document.to_string());
        let spellings = sample.other_spellings();
        assert!(!spellings.is_empty(), "{}", sample.name());
        for Slip { file, .. } in spellings {
            assert_eq!(sample.read(&file), right, "{file}");
        }
    }
}

proptest::proptest! {
    #![proptest_config(ProptestConfig { cases: 3, max_shrink_iters: 0, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_slip_is_refused_or_changes_nothing(seed in any::<u16>()) {
        let mut open = Vec::new();
        let mut tried = 0;
        for (index, sample) in samples().iter().enumerate() {
            let right = sample.read(&sample.document.to_string());
            for Slip { what, file } in sample.slips(usize::from(seed) + index) {
                tried += 1;
                match sample.read(&file) {
                    Outcome::Refused(issue) => assert!(issue.origin.line > 0 && !issue.remedy.is_empty(), "{issue:?}"),
                    outcome if outcome == right => {}
                    _ => open.push(format!("{}: {what}", sample.name())),
                }
            }
        }
        assert!(open.is_empty(), "{open:#?}");
        assert!(tried > 1_000, "{tried}");
    }
}

fn severities(text: &str) -> Vec<Severity> {
    crate::parse("a.yaml".as_ref(), text.as_bytes()).1.iter().map(|issue| issue.severity).collect()
}

#[test]
fn harmless_keys_and_documents_of_other_systems_are_not_refused() {
    for text in [
        "{apiVersion: dapr.io/v1alpha1, kind: Configuration, scopes: [a], spec: {tracing: {enabled: true, expandParams: true}}}",
        "{apiVersion: dapr.io/v1alpha1, kind: Component, metadata: {name: a, owner: b}, spec: {type: state.redis, description: c}}",
        "{apiVersion: dapr.io/v1alpha1, kind: Resiliency, spec: {targets: {apps: {a: {inbound: {timeout: b}}}}}}",
        "{apiVersion: kustomize.config.k8s.io/v1alpha1, kind: Component, resources: [a.yaml]}",
        "{apiVersion: security.istio.io/v1, kind: PeerAuthentication, spec: {mtls: {mode: STRICT}}}",
        "{apiVersion: gateway.networking.k8s.io/v1alpha2, kind: UDPRoute, spec: {parentRefs: [{name: a}]}}",
        "{openapi: 3.1.0, components: {securitySchemes: {a: {flows: {implicit: {scopes: {read: all}}}}}}}",
    ] {
        let severities = severities(text);
        assert!(
            !severities.is_empty() && !severities.contains(&Severity::Error),
            "{text}: {severities:?}"
        );
    }
}

#[test]
fn many_warnings_hide_no_refusal() {
    let noise = "{apiVersion: v1, kind: Service}\n---\n".repeat(300);
    let policy = "{apiVersion: v1, kind: WorkflowAccessPolicy}";
    assert!(severities(&(noise + policy)).contains(&Severity::Error));
}

#[test]
fn a_denial_that_an_earlier_rule_overrides_is_refused() {
    let is_refused = |first: &str| {
        let operations = format!(
            "[{{{first}, action: allow}}, {{name: /admin/*, httpVerb: POST, action: deny}}]"
        );
        let policy =
            format!("{{appId: a, namespace: b, trustDomain: c, operations: {operations}}}");
        let text = format!(
            "{{apiVersion: dapr.io/v1alpha1, kind: Configuration, spec: {{accessControl: {{policies: [{policy}]}}}}}}"
        );
        severities(&text) == [Severity::Error]
    };
    assert!(is_refused("name: /**") && is_refused("name: /*/*"));
    assert!(!is_refused("name: /admin/help") && !is_refused("name: /**, httpVerb: GET"));
}

#[test]
fn a_token_that_a_run_file_loses_is_refused() {
    let is_refused = |field: &str| {
        let text = format!("{{version: 1, apps: [{{appDirPath: ., command: [a], {field}}}]}}");
        let (_, issues) =
            crate::run_file::parse("/a/dapr.yaml".as_ref(), text.as_bytes(), &|_| true, None);
        issues.iter().any(|issue| issue.severity == Severity::Error)
    };
    for field in [
        "env: {DAPR_API_TOKEN: ''}",
        "env: {APP_API_TOKEN: '${A}'}",
        "DAPR_API_TOKEN: a",
        "environment: {DAPR_API_TOKEN: a}",
    ] {
        assert!(is_refused(field), "{field}");
    }

    assert!(
        !is_refused("env: {DAPR_API_TOKEN: a, OTHER: ''}") && !is_refused("environment: {A: b}")
    );
}

#[test]
fn a_configuration_that_ends_before_its_settings_gets_a_warning() {
    let head = "apiVersion: dapr.io/v1alpha1\nkind: Configuration\nmetadata: {name: a}\n";
    for (rest, expected) in
        [("", &[Severity::Warning][..]), ("spec:", &[Severity::Warning]), ("spec: {}", &[])]
    {
        assert_eq!(severities(&format!("{head}{rest}")), expected, "{rest}");
    }
}

//! Tests of loading from disk, and of validation across resources.

use crate::{Issue, load, load_configuration, run_file};
use std::path::{Path, PathBuf};

/// A temporary folder that is removed on drop.
struct Folder(PathBuf);

impl Folder {
    fn new(name: &str, files: &[(&str, &[u8])]) -> Self {
        let folder =
            std::env::temp_dir().join(format!("outrigger-resources-{}-{name}", std::process::id()));
        drop(std::fs::remove_dir_all(&folder));
        std::fs::create_dir_all(folder.join("below")).unwrap();
        for (file, content) in files {
            std::fs::write(folder.join(file), content).unwrap();
        }
        Self(folder)
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        drop(std::fs::remove_dir_all(&self.0));
    }
}

fn component(name: &str, rest: &str) -> String {
    format!(
        "apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata: {{name: {name}}}\n\
         spec: {{type: state.redis, metadata: [{rest}]}}\n"
    )
}

fn describe_issues(issues: &[Issue], folder: &Path) -> Vec<String> {
    let line = |issue: &Issue| format!("{issue}").replace(&format!("{}/", folder.display()), "");
    issues.iter().map(line).collect()
}

#[test]
fn folders_in_name_order_one_level_deep() {
    let folder = Folder::new(
        "folders",
        &[
            ("b.yml", component("b", "").as_bytes()),
            ("a.YAML", component("a", "").as_bytes()),
            ("c.json", br#"{"apiVersion":"dapr.io/v1alpha1","kind":"Component","metadata":{"name":"c"},"spec":{"type":"state.redis","metadata":[{"name":"e","value":"\ud83d\ude00\/"}]}}"#),
            ("secrets.json", br#"{"password": "p"}"#),
            ("notes.txt", b"kind: [[["),
            ("below/d.yaml", component("d", "").as_bytes()),
            ("z.yaml", b"kind: \xff"),
        ],
    );

    let missing = folder.0.join("missing");
    let (resources, issues) = load(&[missing, folder.0.clone(), folder.0.join("below/d.yaml")]);
    let names: Vec<&str> = resources.iter().map(|r| r.head().name.as_str()).collect();
    assert_eq!(names, ["a", "b", "c", "d"]);

    let reported = describe_issues(&issues, &folder.0);
    assert!(
        reported[0].starts_with("missing: error OUTR-0101: missing cannot be read: "),
        "{reported:?}"
    );
    assert_eq!(reported[1..], ["z.yaml:1:7: error OUTR-0103: not UTF-8"]);
    let crate::Body::Component(c) = &resources[2].body else { panic!() };
    assert_eq!(c.literal("e"), Some("\u{1f600}/"));
}

#[test]
fn duplicates_and_undefined_policies_are_reported() {
    let actor = "{name: actorStateStore, value: 'true'}";
    let resiliency = "apiVersion: dapr.io/v1alpha1\nkind: Resiliency\nspec:\n  policies:\n\
                      \x20   retries: {steady: {}}\n  targets:\n    apps:\n\
                      \x20     cart: {retry: steddy, timeout: none}\n\
                      \x20     shop: {retry: DaprBuiltInServiceRetries}\n\
                      \x20   components: {store: {inbound: {retry: other}}}\n";
    let other = "apiVersion: dapr.io/v1alpha1\nkind: Resiliency\n\
                 spec: {policies: {retries: {other: {}}}}\n";
    let folder = Folder::new(
        "together",
        &[
            ("1.yaml", component("store", actor).as_bytes()),
            ("2.yaml", component("store", "").as_bytes()),
            ("3.yaml", component("second", actor).as_bytes()),
            ("4.yaml", format!("{}scopes: [x]\n---\n{other}", component("third", "")).as_bytes()),
            ("5.yaml", resiliency.as_bytes()),
        ],
    );

    let (resources, issues) = load(std::slice::from_ref(&folder.0));
    assert_eq!(resources.len(), 5);
    assert_eq!(
        describe_issues(&issues, &folder.0),
        [
            "2.yaml:1:1: error OUTR-0119: the component store is defined at 1.yaml:1:1 already",
            "3.yaml:1:1: warning OUTR-0132: second is a second actor state store beside store, \
             defined at 1.yaml:1:1",
            "5.yaml:8:13: warning OUTR-0134: the app cart refers to the timeout none, \
             which is not defined",
            "5.yaml:8:13: warning OUTR-0134: the app cart refers to the retry policy steddy, \
             which is not defined",
        ]
    );
    assert_eq!(issues[3].remedy, "Did you mean steady?");
}

#[test]
fn a_pattern_needs_a_broker_that_lists_its_topics() {
    for (type_name, warnings) in [("pubsub.outrigger", 0), ("pubsub.redis", 2)] {
        let mut text = format!(
            "apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata: {{name: bus}}\n\
             spec: {{type: {type_name}, version: v1, metadata: [{{name: consumerID, value: x}}]}}\n"
        );
        for name in ["invoice", "mail"] {
            text += &format!(
                "---\napiVersion: dapr.io/v1alpha1\nkind: Subscription\nmetadata: {{name: {name}}}\n\
                 spec: {{pubsubname: bus, topic: t.*, route: /a, metadata: {{consumerID: {name}}}}}\n"
            );
        }

        let folder = Folder::new("patterns", &[("s.yaml", text.as_bytes())]);
        let (_, issues) = load(std::slice::from_ref(&folder.0));
        let issues = describe_issues(&issues, &folder.0);
        assert_eq!(issues.len(), warnings, "{issues:?}");
        assert!(issues.iter().all(|issue| issue.contains("pubsub.redis does not support")));
    }
}

#[test]
fn unused_subscriptions_are_reported() {
    let subscription = |name: &str, topic: &str, scope: &str| {
        format!(
            "apiVersion: dapr.io/v2alpha1\nkind: Subscription\nmetadata: {{name: {name}}}\n\
             spec: {{pubsubname: bus, topic: '{topic}', routes: {{default: /a}}}}\nscopes: [{scope}]\n---\n"
        )
    };

    let text = subscription("one", "t", "a") + &subscription("other", "t", "b");
    let text = text + &subscription("two", "t", "a, c") + &subscription("all", "t/#/u", "");
    let folder = Folder::new("subscriptions", &[("s.yaml", text.as_bytes()), ("x.yaml.txt", b"a")]);
    let (resources, issues) = load(std::slice::from_ref(&folder.0));
    assert_eq!(resources.len(), 4);
    assert_eq!(
        describe_issues(&issues, &folder.0),
        [
            "x.yaml.txt: warning OUTR-0147: the file is skipped: its name ends in .txt",
            "s.yaml:22:32: warning OUTR-0116: t/#/u is no valid pattern: > and # must be its last level",
            "s.yaml:13:1: warning OUTR-0136: the subscription two is not used: one, at s.yaml:1:1, has the topic t of bus",
        ]
    );
}

#[test]
fn configurations_and_run_files_from_disk() {
    let configuration = |rate: &str| {
        format!(
            "apiVersion: dapr.io/v1alpha1\nkind: Configuration\nmetadata: {{name: c}}\n\
             spec: {{tracing: {{samplingRate: {rate}}}}}\n"
        )
    };

    let folder = Folder::new(
        "disk",
        &[
            ("1.yaml", configuration("1").as_bytes()),
            ("2.yaml", configuration("0").as_bytes()),
            ("dapr.yaml", b"version: 1\napps: [{appDirPath: below, command: [x]}]\n"),
        ],
    );
    let paths = ["1.yaml", "2.yaml"].map(|name| folder.0.join(name));
    let (read, issues) = load_configuration(&paths, &|_| None, Vec::new());
    assert_eq!((read.tracing.sampling_rate, issues), (Some(0.0), Vec::new()));

    let (run_file, issues) = run_file::load(&folder.0);
    assert_eq!(issues, []);
    assert_eq!(run_file.unwrap().apps[0].app_id, "below");
    let (run_file, issues) = run_file::load(&folder.0.join("none.yaml"));
    assert_eq!((run_file, issues[0].code), (None, "OUTR-0101"));
    let huge = folder.0.join("huge.yaml");
    std::fs::write(&huge, vec![b' '; crate::load::FILE_BYTES_MAX + 1]).unwrap();
    assert_eq!(load(&[huge]).1[0].code, "OUTR-0102");
}

#[test]
fn what_programs_leave_in_a_folder_is_passed_over_and_an_empty_file_is_named() {
    let store = component("store", "");
    let attributes = &b"\0\x05\x16\x07\0\x02Mac OS X\xb0"[..];
    let mut files = vec![("store.yaml", store.as_bytes()), ("new.yaml", b"\xef\xbb\xbf\r\n")];
    files.push(("off.yaml", b"# kind: Component\n"));
    let left = ["._store.yaml", "._store.yaml.txt", ".#store.yaml", "~$store.yaml", ".DS_Store"];
    files.extend(left.map(|name| (name, attributes)));
    files.extend(["store.yaml~", ".store.yaml.swp"].map(|name| (name, store.as_bytes())));
    let folder = Folder::new("left", &files);
    let (resources, issues) = load(std::slice::from_ref(&folder.0));
    assert_eq!(resources.len(), 1);

    let [issue] = &issues[..] else { panic!("{issues:?}") };
    assert_eq!((issue.severity, &*issue.message), (crate::Severity::Warning, "the file is empty"));
    assert!(issue.origin.file.ends_with("new.yaml"));
}

#[test]
#[expect(deprecated, reason = "released programs call it")]
fn a_scope_that_nearly_names_the_app_gets_a_warning() {
    let warns = |scopes: &str| {
        let text = format!("{}scopes: {scopes}\n", component("store", ""));
        crate::parse("s.yaml".as_ref(), text.as_bytes()).0[0].misspelt_scope("shop").is_some()
    };
    assert!(warns("[Shop]"));
    for scopes in ["shop, pay", "['pay shop']", "[shop]", "[Shop, shop]", "[shop-eu]", "[pay]"] {
        assert!(!warns(scopes), "{scopes}");
    }
}

#[test]
fn an_unknown_part_of_the_api_is_an_error_only_where_it_would_stay_open() {
    let read = |list: &str| {
        let mut configuration = crate::Configuration::default();
        configuration.api.names = vec!["state", "publish"];
        let source = format!(
            "apiVersion: dapr.io/v1alpha1\nkind: Configuration\nmetadata: {{name: c}}\nspec:\n  api:\n    {list}: [{{name: states, version: v1}}, {{name: publish, version: v1}}]\n"
        );
        let issues = configuration.read_file("c.yaml".as_ref(), source.as_bytes(), &|_| None);
        issues.into_iter().map(|issue| (issue.severity, issue.remedy)).collect::<Vec<_>>()
    };
    let hint = "Did you mean state?".to_owned();
    assert_eq!(read("denied"), [(crate::Severity::Error, hint.clone())]);
    assert_eq!(read("allowed"), [(crate::Severity::Warning, hint)]);
}

#[test]
fn a_mounted_folder_is_read_in_one_version_and_a_broken_link_is_refused() {
    use std::{fs, os::unix::fs::symlink};
    // The moment after Kubernetes has switched to `..2`: the old file's link is still there, and the new one's is not.
    let folder = Folder::new("mounted", &[]);
    fs::create_dir(folder.0.join("..2")).unwrap();
    fs::write(folder.0.join("..2/new.yaml"), component("store", "")).unwrap();
    symlink("..2", folder.0.join("..data")).unwrap();
    symlink("..data/old.yaml", folder.0.join("old.yaml")).unwrap();
    let paths = std::slice::from_ref(&folder.0);
    let (resources, issues) = load(paths);
    assert_eq!(issues, []);
    assert_eq!(*resources[0].origin.file, *folder.0.join("new.yaml"));

    let version = crate::FilesVersion::of(paths);
    fs::write(folder.0.join("data.json"), "{}").unwrap();
    assert!(version.is_current());
    symlink("nowhere", folder.0.join("policy.yaml")).unwrap();
    assert!(!version.is_current());
    assert_eq!(load(paths).1[0].code, "OUTR-0101");
}

//! When nothing fails, background work starts once, however long it takes: activities, children, events, jobs and
//! bindings, on the official clients, on one node and on three.
//!
//! The handlers of the apps append a line to a file when they start and when they end. Work is named by how long it
//! takes, as `1100ms`; what is named `held` takes until the test releases it. All of it runs at the same time.

use anyhow::{Context, Result, ensure};
use outrigger_tests::{
    Folder, Node, Start,
    cluster::{Member, addresses, formed, listed},
    ports, tools, wait,
};
use serde_json::{Value, json};
use std::{collections::BTreeMap, ffi::OsString, fs, time::Duration};

/// How long handlers take, in seconds, unless `OUTRIGGER_TEST_SECONDS` has another list.
const SECONDS: &str = "0,0.5,1.1,3";
const HELD: &str = "held";
/// The kinds of work that an app begins when it is asked to. A child counts by its activity.
const KINDS: [&str; 4] = ["activity", "child", "event", "job"];
/// The period of the cron bindings. Each period is one piece of work.
const TICK_SECONDS: u32 = 2;
/// How much work may be begun until the third instance has had some of it.
const LATE_MAX: usize = 500;

#[derive(Clone, Copy, Debug)]
enum Language {
    Python,
    JavaScript,
    Go,
}

/// A piece of work: its kind, its name, and for a binding the period.
type Piece = (String, String, String);

/// What became of a piece of work.
#[derive(Debug, Default)]
struct Record {
    /// The instance of each start.
    starts: Vec<usize>,
    ends: usize,
}

/// The instances of one app, and the work that they were given.
struct Trial {
    language: Language,
    /// The names of the work that takes time, which has a binding each.
    slow: Vec<String>,
    longest: Duration,
    begun: Vec<String>,
    instances: Vec<Node>,
    folder: Folder,
}

fn late(number: usize) -> String {
    format!("0ms-late-{number}")
}

/// The period that a time such as `2026-01-31 08:00:07.25 +0000 UTC` falls in.
fn period(time: &str) -> Option<String> {
    let minute = time.get(..17)?;
    let second = time.get(17..19)?.parse::<u32>().ok()?;
    Some(format!("{minute}{:02}", second - second % TICK_SECONDS))
}

impl Trial {
    fn new(language: Language) -> Result<Self> {
        let list = std::env::var("OUTRIGGER_TEST_SECONDS").unwrap_or_else(|_| SECONDS.to_owned());
        let time = |seconds: &str| Ok(Duration::try_from_secs_f64(seconds.trim().parse()?)?);
        let times = list.split(',').map(time).collect::<Result<Vec<_>>>();
        let times = times.context("OUTRIGGER_TEST_SECONDS is a list such as 0,0.5,70")?;
        let mut slow: Vec<_> = times.iter().map(|time| format!("{}ms", time.as_millis())).collect();
        slow.push(HELD.to_owned());
        let longest = times.into_iter().max().unwrap_or_default();
        let folder = Folder::new("once")?;
        folder.write("journal", "")?;
        Ok(Self { language, slow, longest, begun: Vec::new(), instances: Vec::new(), folder })
    }

    /// The next instance: a runtime with the app.
    fn instance(&self) -> Result<Start> {
        let source = |path| OsString::from(tools::root().join("tests/apps").join(path));
        let (protocol, command) = match self.language {
            Language::Python => {
                ("grpc", vec![tools::python()?.into(), source("python/once_app.py")])
            }
            Language::JavaScript => {
                ("http", vec![tools::node()?.0.into(), source("javascript/once_app.js")])
            }
            Language::Go => ("grpc", vec![tools::dapr_once()?.into()]),
        };
        let binding = |name: &String| {
            format!(
                "apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata: {{name: tick-{name}}}\n\
                 spec: {{type: bindings.cron, version: v1, metadata: \
                 [{{name: schedule, value: '*/{TICK_SECONDS} * * * * *'}}]}}\n---\n"
            )
        };
        let jobs: Vec<_> = self.slow.iter().cloned().chain((0..LATE_MAX).map(late)).collect();
        Ok(Start::run("once", &command.iter().map(AsRef::as_ref).collect::<Vec<_>>())
            .app_port(ports::free())
            .flag("--app-protocol", protocol)
            .components()
            .resource("bindings.yaml", &self.slow.iter().map(binding).collect::<String>())
            .environment("NODE_PATH", tools::node()?.1)
            .environment("PYTHONDONTWRITEBYTECODE", "1")
            .environment("JOURNAL", self.folder.join("journal"))
            .environment("RELEASE", self.folder.join("release"))
            .environment("INSTANCE", self.instances.len().to_string())
            .environment("JOBS", jobs.join(","))
            .environment("BINDINGS", self.slow.join(",")))
    }

    /// Has the app start a workflow with an activity and a child, publish an event and schedule a job.
    fn begin(&mut self, name: &str) -> Result<()> {
        let node = &self.instances[self.begun.len() % self.instances.len()];
        let text = [("content-type", "text/plain")];
        let answer = node.send("POST", "/v1.0/invoke/once/method/begin", &text, name.as_bytes())?;
        ensure!(answer.status == 200, "{}\n{}", answer.text(), self.logs());
        self.begun.push(name.to_owned());
        Ok(())
    }

    /// Begins the work that takes time, and waits until what is held is running.
    fn begin_slow(&mut self) -> Result<()> {
        self.instances.iter_mut().try_for_each(Node::wait_ready)?;
        self.slow.clone().iter().try_for_each(|name| self.begin(name))?;
        for kind in KINDS.into_iter().chain(["binding"]) {
            self.wait_for(kind, HELD, |record| !record.starts.is_empty())?;
        }
        Ok(())
    }

    fn journal(&self) -> BTreeMap<Piece, Record> {
        let text = fs::read_to_string(self.folder.join("journal")).unwrap_or_default();
        let mut journal = BTreeMap::<Piece, Record>::new();
        for line in text.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n')) {
            let [what, instance, kind, name, time] = line.split('\t').collect::<Vec<_>>()[..]
            else {
                panic!("the journal has the line {line:?}")
            };
            let piece = (kind.to_owned(), name.to_owned(), period(time).unwrap_or_default());
            let record = journal.entry(piece).or_default();
            match what {
                "start" => record.starts.push(instance.parse().expect("a number")),
                _ => record.ends += 1,
            }
        }
        journal
    }

    fn wait_for(&self, kind: &str, name: &str, holds: fn(&Record) -> bool) -> Result<()> {
        let found = wait::poll(self.longest + wait::SOON, || {
            let mut journal = self.journal().into_iter();
            journal.find(|((k, n, _), record)| k == kind && n == name && holds(record))
        });
        ensure!(found.is_some(), "waited in vain for the {kind} {name}\n{}", self.logs());
        Ok(())
    }

    fn logs(&self) -> String {
        self.instances.iter().map(Node::log).collect::<Vec<_>>().join("\n--- next instance ---\n")
    }

    /// Releases what is held, waits until the runtime has finished all work, and counts the starts.
    #[expect(clippy::print_stdout, reason = "the long form is run for these counts")]
    fn finish(mut self) -> Result<()> {
        self.folder.write("release", "")?;
        for name in &self.begun {
            KINDS
                .iter()
                .try_for_each(|kind| self.wait_for(kind, name, |record| record.ends > 0))?;
            let node = &self.instances[0];
            let ended = wait::eventually("a workflow to complete and a job to be removed", || {
                let instance = node.get(&format!("/v1.0/workflows/dapr/{name}")).ok()?.json();
                let job = node.get(&format!("/v1.0-alpha1/jobs?prefix=job-{name}")).ok()?.json();
                (instance["runtimeStatus"] == "COMPLETED" && job["jobs"] == json!([]))
                    .then_some(instance)
            });
            let output = ended["properties"]["dapr.workflow.output"].as_str().unwrap_or_default();
            ensure!(serde_json::from_str::<Value>(output)? == json!([name, name]), "{ended}");
        }
        self.slow.iter().try_for_each(|name| self.wait_for("binding", name, |r| r.ends > 0))?;
        let journal = self.journal();
        let mut counts = BTreeMap::<_, (usize, usize)>::new();
        for ((kind, ..), record) in &journal {
            let (pieces, starts) = counts.entry(kind).or_default();
            (*pieces, *starts) = (*pieces + 1, *starts + record.starts.len());
        }
        let language = self.language;
        let instances = self.instances.len();
        println!("{language:?} on {instances}, (pieces of work, starts): {counts:?}");
        let repeated: Vec<_> = journal.iter().filter(|(_, r)| r.starts.len() != 1).collect();
        ensure!(repeated.is_empty(), "started more than once: {repeated:?}\n{}", self.logs());
        self.instances.iter().for_each(Node::assert_no_panic);
        // A graceful stop would wait for the calls of the bindings.
        self.instances.iter_mut().try_for_each(Node::kill)
    }
}

fn on_one_node(language: Language) -> Result<()> {
    let mut trial = Trial::new(language)?;
    trial.instances.push(trial.instance()?.launch()?);
    trial.begin_slow()?;
    trial.finish()
}

/// The third instance joins while handlers run, and those that are held outlast the move of their slots to it.
fn on_three_nodes(language: Language) -> Result<()> {
    let members = [Member::new()?, Member::new()?, Member::new()?];
    let node = |member: &Member, start| listed(member.place(start), &addresses(&members)).launch();
    let mut third_node = node(&members[2], Start::sidecar("node"))?;
    let mut trial = Trial::new(language)?;
    for member in &members[..2] {
        trial.instances.push(node(member, trial.instance()?)?);
    }
    let _leader = formed(&members);
    trial.begin_slow()?;
    trial.instances.push(trial.instance()?.data(members[2].data.path()).ready()?);
    for number in 0.. {
        let mut journal = trial.journal().into_iter();
        if journal.any(|((kind, ..), record)| kind == "activity" && record.starts.contains(&2)) {
            break;
        }
        ensure!(number < LATE_MAX, "the third instance gets no work\n{}", trial.logs());
        trial.begin(&late(number))?;
        KINDS.iter().try_for_each(|kind| trial.wait_for(kind, &late(number), |r| r.ends > 0))?;
    }
    trial.finish()?;
    third_node.kill()
}

#[test]
fn python_on_one_node() -> Result<()> {
    on_one_node(Language::Python)
}

#[test]
fn javascript_on_one_node() -> Result<()> {
    on_one_node(Language::JavaScript)
}

#[test]
fn go_on_one_node() -> Result<()> {
    on_one_node(Language::Go)
}

#[test]
fn python_on_three_nodes() -> Result<()> {
    on_three_nodes(Language::Python)
}

#[test]
fn javascript_on_three_nodes() -> Result<()> {
    on_three_nodes(Language::JavaScript)
}

#[test]
fn go_on_three_nodes() -> Result<()> {
    on_three_nodes(Language::Go)
}

//! The text of `outrigger --help`, with the commands grouped by task. clap itself can only print one list.

use clap::Command;

/// Headings, and the commands under each. Every heading starts with "Commands", which is how `cargo xtask docs` finds them.
const GROUPS: [(&str, &[&str]); 10] = [
    ("Commands to run apps", &["demo", "check", "run", "sidecar", "list", "stop"]),
    ("Commands to write and test apps", &["new", "test-runtime", "simulate"]),
    (
        "Commands for calls and the gateway",
        &["invoke", "policy", "gateway", "route", "api-key", "openapi", "rollout"],
    ),
    ("Commands for state and configuration", &["state", "shard", "site", "config", "flag"]),
    ("Commands for events", &["publish", "topic", "dead-letter", "stream", "schema"]),
    (
        "Commands for long-running work",
        &["workflow", "saga", "schedule", "job", "actor", "transaction"],
    ),
    ("Commands for coordination", &["lock", "elect", "group"]),
    (
        "Commands to observe and troubleshoot",
        &["console", "doctor", "trace", "flow", "review", "slo", "metadata", "explain"],
    ),
    (
        "Commands to operate the store",
        &[
            "backup",
            "restore",
            "restored",
            "verify",
            "compact",
            "clock",
            "cluster",
            "host",
            "ca",
            "namespace",
            "app",
        ],
    ),
    ("Commands for installation", &["k8s", "controller", "completion", "version"]),
];

/// `program`, with a help text that groups its commands.
pub(super) fn with_groups(program: Command) -> Command {
    let style = *program.get_styles().get_header();
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n\n".to_owned();
    for (heading, names) in GROUPS {
        let list = list(&program, names);
        template.push_str(&format!("{style}{heading}:{style:#}\n{}\n\n", list.trim_end()));
    }
    template.push_str(&format!("{style}Options:{style:#}\n{{options}}"));
    program.help_template(template)
}

/// The lines for the commands `names`, as clap aligns, wraps and styles them.
fn list(program: &Command, names: &[&str]) -> String {
    let entries = names.iter().filter_map(|name| program.find_subcommand(name)).map(|command| {
        Command::new(command.get_name().to_owned())
            .about(command.get_about().cloned().unwrap_or_default())
            .visible_aliases(command.get_visible_aliases().map(str::to_owned))
    });
    let group = Command::new("group").disable_help_subcommand(true).subcommands(entries);
    group.help_template("{subcommands}").render_help().ansi().to_string()
}

#[cfg(test)]
mod tests {
    use super::{GROUPS, with_groups};
    use crate::cli::CommandLine;
    use clap::CommandFactory;

    #[test]
    fn every_command_is_in_one_group() {
        let program = CommandLine::command();
        let shown = program.get_subcommands().filter(|command| !command.is_hide_set());
        let mut shown: Vec<&str> = shown.map(clap::Command::get_name).collect();
        let mut grouped = GROUPS.map(|(_, names)| names).concat();
        grouped.retain(|name| cfg!(feature = "controller") || *name != "controller");
        shown.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(shown, grouped);
    }

    #[test]
    fn the_help_lists_commands_under_their_heading() {
        let help = with_groups(CommandLine::command()).render_help().to_string();
        assert!(help.contains("Commands for coordination:\n  lock   Take locks"), "{help}");
        assert!(help.contains("[alias: status]"), "{help}");
        assert!(help.contains("\n\nOptions:\n      --settings <FILE>"), "{help}");
    }
}

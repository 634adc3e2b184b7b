// The list of problems. Each links to the screen that shows its cause.
import type { Problem } from "../messages";
import { AppLink, Badge, Command, Table, Time } from "../parts";
import { link } from "../place";

function causeOf({ app, kind, about }: Problem): string {
  const { slo, workflow, pubsub, topic, trace, job, target } = about;
  if (slo) return link("slos", { name: slo });
  if (workflow) return link("workflow", { app, id: workflow });
  if (app && kind === "workflow-failures") return link("workflows", { app, view: "failures" });
  if (app && /^(workflow|activity|workers)-/.test(kind)) return link("workflows", { app });
  if (pubsub && topic) return link("topic", { app: about.runtime ?? app, pubsub, topic });
  if (app && about.actorType) return link("actor", { app, type: about.actorType });
  if (trace) return link("trace", { id: trace });
  if (pubsub) return link("events", { app });
  return app && (job || target || !about.process) ? link("app", { app, target }) : link("system");
}

export function Problems({ problems }: { problems: Problem[] }) {
  return (
    <Table
      rows={problems}
      empty={
        <>
          <Badge tone="good">All clear</Badge> Nothing is known to be wrong.
        </>
      }
      columns={[
        ["Severity", (it) => <Badge tone={it.severity === "error" ? "bad" : "warn"}>{it.severity}</Badge>, "narrow"],
        [
          "Problem",
          (it) => (
            <>
              <a class="strong" href={causeOf(it)}>
                {it.what}
              </a>
              <div class="muted">{it.cause}</div>
            </>
          ),
          "text",
        ],
        ["App", (it) => it.app && <AppLink app={it.app} />],
        ["Since", (it) => <Time at={it.since} />, "narrow wide-only"],
        ["Next command", (it) => it.next && <Command text={it.next} />, "next wide-only"],
      ]}
    />
  );
}

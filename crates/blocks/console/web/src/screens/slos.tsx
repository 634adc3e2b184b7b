// SLOs: the budget that is left, how fast it burns, and what spends it.
import { route, usePoll } from "../api";
import { Charts } from "../charts";
import type { Failure } from "../messages";
import { AppLink, Badge, Card, Facts, LastFailure, Loaded, Notice, Page, Table } from "../parts";
import { link, type Parameters } from "../place";
import { command, count, duration, NONE, percent, rounded } from "../words";
import { Operations } from "./edges";

type Slo = {
  name: string;
  app: string;
  kind: string;
  from: string | null;
  target: string | null;
  operation: string | null;
  targetPercent: number;
  latencyMs: number | null;
  total: number;
  bad: number;
  budgetRemaining: number | null;
  burnRates: { window: string; rate: number | null }[];
  alert: { severity: string; reason: string } | null;
  webhook: string | null;
  webhookFailure: Failure | null;
  lastFailure: { what: string; failure: Failure } | null;
};

const objective = (it: Slo) => `${it.targetPercent}% good${it.latencyMs ? ` within ${duration(it.latencyMs)}` : ""}`;
/** Which operations count. */
function scope({ app, kind, from, target, operation }: Slo) {
  const words =
    kind === "call"
      ? ["calls of", app, operation, from && `from ${from}`]
      : [kind === "workflow" ? "workflows of" : "events for", app, target, operation];
  return words.filter(Boolean).join(" ");
}
const burn = (rate?: number | null) =>
  rate == null ? NONE : <span class={rate > 1 ? "failing" : ""}>{rounded(rate)}×</span>;

function State({ of }: { of: Slo }) {
  if (of.alert) return <Badge tone={of.alert.severity === "page" ? "bad" : "warn"}>{of.alert.severity}</Badge>;
  if (of.budgetRemaining == null) return <Badge tone="plain">no data</Badge>;
  return of.budgetRemaining < 0 ? <Badge tone="warn">overspent</Badge> : <Badge tone="good">met</Badge>;
}

function Budget({ left }: { left: number | null }) {
  if (left == null) return NONE;
  return (
    <>
      <span class="budget">
        <span class={`bar ${left < 0.25 ? "warn" : "good"}`} style={{ width: `${Math.max(0, left) * 100}%` }} />
      </span>{" "}
      {left < 0 ? <span class="failing">spent {rounded(1 - left)} times</span> : percent(left)}
    </>
  );
}

function Details({ it }: { it: Slo }) {
  const of = { slo: it.name };
  return (
    <>
      {it.alert && <Notice tone="bad">{it.alert.reason}</Notice>}
      {it.lastFailure && (
        <Notice tone="plain">
          The last failure: <strong>{it.lastFailure.what}</strong>: <LastFailure failure={it.lastFailure.failure} />
        </Notice>
      )}
      {it.webhookFailure && (
        <Notice tone="warn">
          Alerts do not reach {it.webhook}: <LastFailure failure={it.webhookFailure} />
        </Notice>
      )}
      <Card title={objective(it)} tools={<State of={it} />}>
        <Facts
          facts={[
            ["App", <AppLink app={it.app} />],
            ["Budget left", <Budget left={it.budgetRemaining} />],
            ["Bad in 30 days", `${count(it.bad)} of ${count(it.total)}`],
            ["Webhook", it.webhook ?? "none"],
          ]}
        />
        <Facts facts={it.burnRates.map(({ window, rate }) => [`Burn rate, ${window}`, burn(rate)])} />
        <Charts of={of} />
      </Card>
      <Card
        title="Its edges, the worst first"
        tools={it.latencyMs && <a href={link("traces", { servedBy: it.app, minMs: it.latencyMs })}>Slow traces</a>}
      >
        <Operations of={of} />
      </Card>
    </>
  );
}

export function Slos({ at: { name } }: { at: Parameters }) {
  const one = usePoll<Slo>(name ? route("-", ["slos", name]) : null);
  const list = usePoll<{ slos: Slo[] }>(name ? null : route("-", ["slos"]));
  if (name)
    return (
      <Page title={name} parent={["SLOs", link("slos")]} cli={command("slo", "show", name)}>
        <Loaded from={one}>{(it) => <Details it={it} />}</Loaded>
      </Page>
    );
  const burnOver = (window: string) => (it: Slo) => burn(it.burnRates.find((rate) => rate.window === window)?.rate);
  return (
    <Page title="SLOs" cli="outrigger slo list">
      <Card title="Over the last 30 days">
        <Loaded from={list}>
          {({ slos }) => (
            <Table
              rows={slos}
              id={(it) => it.name}
              empty="There are no SLOs. A new one has its history at once. Add one with: outrigger slo apply -f FILE"
              columns={[
                ["State", (it) => <State of={it} />, "narrow"],
                [
                  "SLO",
                  (it) => (
                    <>
                      <a class="strong" href={link("slos", { name: it.name })}>
                        {it.name}
                      </a>
                      <div class="muted">
                        {scope(it)}: {objective(it)}
                      </div>
                    </>
                  ),
                  "text",
                ],
                ["Budget left", (it) => <Budget left={it.budgetRemaining} />],
                ["Burn, 5m", burnOver("5m"), "number wide-only"],
                ["Burn, 1h", burnOver("1h"), "number"],
                ["Burn, 6h", burnOver("6h"), "number wide-only"],
              ]}
            />
          )}
        </Loaded>
      </Card>
    </Page>
  );
}

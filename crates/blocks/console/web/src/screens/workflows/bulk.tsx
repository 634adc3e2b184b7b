// The buttons that act on many instances. Each counts them, asks, and starts a batch.
import { Action, type Field, jsonIn } from "../../action";
import { inquire, post, route } from "../../api";
import type { Batch, BatchCount } from "../../messages";
import { go, link, useOperator } from "../../place";
import { count, counted } from "../../words";
import { described, type Filter } from "./filter";

export type Verb = keyof typeof VERBS;
/** Some instances by their ids, or else all that match a filter. `about` says in words what the filter selects. */
type Selection = { app: string; ids?: string[]; filter?: Filter; about?: string };

const VERBS = {
  retry: {
    label: "Retry",
    asks: "Retry",
    detail: "The steps that have failed run again. Finished steps are not repeated.",
  },
  suspend: { label: "Suspend", asks: "Suspend", detail: "They begin no further step until they are resumed." },
  resume: { label: "Resume", asks: "Resume", detail: "They go on from where they were suspended." },
  raise: { label: "Raise event", asks: "Send an event to", detail: "Each gets the event once." },
  terminate: {
    label: "Terminate",
    asks: "Terminate",
    detail:
      "Their child workflows are terminated too. Their code does not run again, so they undo nothing that they have done.",
  },
  purge: {
    label: "Purge",
    asks: "Purge",
    detail: "Those that have ended are deleted for good, with their histories and child workflows.",
  },
};
const DESTRUCTIVE: Verb[] = ["terminate", "purge"];
/** How many of the chosen ids a question names. */
const IDS_NAMED = 10;

const EVENT_FIELDS: Field[] = [
  { name: "event", label: "Name", isRequired: true },
  { name: "data", label: "Data, as JSON", isLong: true },
];
const FROM: Field = {
  name: "from",
  label: "Go on from the step with this number, and repeat the later ones (optional)",
};
const RESULT: Field = {
  name: "result",
  label: "Give the step this result instead of running it, as JSON (optional)",
  isLong: true,
};
const RATE: Field = { name: "rate", label: "Instances per second; leave it empty for a pace that spares other work" };

function inWords({ app, ids, filter = {}, about }: Selection): string {
  if (!ids) return about ?? (described(filter) || `all instances of ${app}`);
  const more = ids.length > IDS_NAMED ? ` and ${count(ids.length - IDS_NAMED)} more` : "";
  return ids.slice(0, IDS_NAMED).join(", ") + more;
}

function BulkAction({ verb, ...selection }: Selection & { verb: Verb }) {
  const { app, ids, filter = {} } = selection;
  const { label, asks, detail } = VERBS[verb];
  const by = useOperator();
  const isAll = !ids && Object.keys(filter).length === 0;
  const conditions = ids ? {} : { ...filter, all: isAll };
  const start = (asOf: string) => async (values: Record<string, string>) => {
    const json = (name: string) => (values[name]?.trim() ? jsonIn(values[name], `The ${name}`) : undefined);
    const options = { event: values.event, from: values.from?.trim(), rate: values.rate?.trim(), asOf, by };
    const path = route(app, ["workflow-batches", verb, "start"], { ...conditions, ...options });
    const batch = await post<Batch>(path, { ids, data: json("data"), result: json("result") });
    go(link("batch", { app, id: batch.batchID }));
    return "The batch has started.";
  };
  const prepare = async () => {
    // The name of the event is not known yet, and does not change the count.
    const query = { ...conditions, event: verb === "raise" && "any" };
    const found = await inquire<BatchCount>(route(app, ["workflow-batches", verb, "count"], query), { ids });
    if (found.count === 0 && found.isComplete)
      throw new Error(`${label} applies to no instance of this selection: ${inWords(selection)}`);
    const instances = `${found.isComplete ? "" : "at least "}${counted(found.count, "instance")}`;
    // With `asOf`, the batch leaves out what is created or fails while the operator reads the question.
    return { question: `${asks} ${instances} of ${app}?`, run: start(found.asOf) };
  };
  const fields = [
    ...(verb === "raise" ? EVENT_FIELDS : []),
    // Among the instances of a search, one number can be different steps.
    ...(verb === "retry" && ids ? [FROM] : []),
    ...(verb === "retry" && (ids || (filter.name && filter.failedStep)) ? [RESULT] : []),
    RATE,
    ...(isAll ? [{ name: "all", label: `Yes, all instances of ${app}`, isCheckbox: true, isRequired: true }] : []),
  ];
  const explanation = (
    <>
      {detail}
      <br />
      <span class="muted">Selection: {inWords(selection)}</span>
    </>
  );
  return (
    <Action
      label={label}
      isDestructive={DESTRUCTIVE.includes(verb)}
      question="Counting the instances…"
      detail={explanation}
      fields={fields}
      prepare={prepare}
    />
  );
}

export function BulkActions({ verbs = Object.keys(VERBS) as Verb[], ...selection }: Selection & { verbs?: Verb[] }) {
  return (
    <div class="tools">
      {verbs.map((verb) => (
        <BulkAction key={verb} verb={verb} {...selection} />
      ))}
    </div>
  );
}

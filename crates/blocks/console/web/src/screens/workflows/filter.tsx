// The search for instances. Its conditions are parameters of the screen, so a link holds a search.
import { useState } from "preact/hooks";
import { go, here, type Parameters } from "../../place";

/** Conditions under the names that the API has for them. */
export type Filter = Record<string, string>;
/** `inUrl` is its name among the parameters of the screen, if that differs. */
type Condition = { name: string; label: string; hint: string; inUrl?: string };

const TAG = "tag.";
const TIME_HINT = "2h, or 2027-01-05T09:30:00Z";
const CONDITIONS: Condition[] = [
  { name: "name", label: "Workflow", hint: "Its name" },
  { name: "status", label: "State", hint: "failed,stalled" },
  // In the URL, `since` is the time range of all figures.
  { name: "since", label: "Created since", hint: TIME_HINT, inUrl: "createdSince" },
  { name: "until", label: "Created before", hint: TIME_HINT },
  { name: "customStatus", label: "Custom status", hint: "Its whole text" },
  { name: "waitingFor", label: "Waiting for", hint: "An event, activity or child" },
  { name: "waitingSince", label: "Waiting since", hint: TIME_HINT },
  { name: "error", label: "Error type", hint: "KeyError" },
  { name: "errorText", label: "Error text", hint: "A part of the message" },
  { name: "failedStep", label: "Failed step", hint: "Its name" },
  { name: "cause", label: "Cause", hint: "The id of a cause" },
];
/** The parameters of the screen that are no conditions. */
const OTHERS = ["app", "since", "view", "after"];

const inUrl = (it: Condition) => it.inUrl ?? it.name;
const conditionOf = (parameter: string) => CONDITIONS.find((it) => inUrl(it) === parameter);
const given = (at: Parameters) =>
  Object.entries(at).filter((entry): entry is [string, string] => !!entry[1] && !OTHERS.includes(entry[0]));

export const filterOf = (at: Parameters): Filter =>
  Object.fromEntries(given(at).map(([parameter, value]) => [conditionOf(parameter)?.name ?? parameter, value]));

/** A parameter that is no condition. Ignored, it would widen a selection; passed on, it could be an option of an action. */
export const strayIn = (at: Parameters) =>
  given(at).find(([parameter]) => !parameter.startsWith(TAG) && !conditionOf(parameter))?.[0];

export const described = (filter: Filter) =>
  Object.entries(filter)
    .map(([name, value]) => `${name}=${value}`)
    .join(" ");

/** The filter as options of a command. */
export const optionsOf = (filter: Filter) =>
  Object.entries(filter).map(([name, value]) =>
    name.startsWith(TAG)
      ? `--tag=${name.slice(TAG.length)}=${value}`
      : `--${name.replace(/[A-Z]/g, (capital) => `-${capital.toLowerCase()}`)}=${value}`,
  );

/** Adds a condition, and shows those that apply. `names` are suggested as names of workflows. */
export function Search({ at, names }: { at: Parameters; names: string[] }) {
  const [kind, setKind] = useState(TAG);
  const submit = (event: SubmitEvent) => {
    event.preventDefault();
    const form = event.target as HTMLFormElement;
    const text = String(new FormData(form).get("value")).trim();
    const [tag = "", ...rest] = text.split("=");
    const condition = kind === TAG ? { [TAG + tag.trim()]: rest.join("=").trim() } : { [kind]: text };
    go(here({ ...condition, after: "" }));
    form.reset();
  };
  const labelOf = (parameter: string, value: string) =>
    parameter.startsWith(TAG)
      ? `${parameter.slice(TAG.length)}=${value}`
      : `${conditionOf(parameter)?.label ?? parameter}: ${value}`;
  const hint = conditionOf(kind)?.hint ?? "name=value";
  return (
    <div class="conditions">
      <select aria-label="Search by" value={kind} onChange={(event) => setKind(event.currentTarget.value)}>
        <option value={TAG}>Tag</option>
        {CONDITIONS.map((it) => (
          <option value={inUrl(it)}>{it.label}</option>
        ))}
      </select>
      <form onSubmit={submit}>
        <input
          type="search"
          name="value"
          aria-label="Search for"
          placeholder={hint}
          title={hint}
          pattern={kind === TAG ? "[^=]+=.*\\S.*" : ".*\\S.*"}
          list={kind === "name" ? "workflow-names" : undefined}
          required
        />{" "}
        <button type="submit">Search</button>
      </form>
      <datalist id="workflow-names">
        {[...new Set(names)].sort().map((name) => (
          <option value={name} />
        ))}
      </datalist>
      {given(at).map(([parameter, value]) => (
        <a class="badge busy" title="Remove this condition" href={here({ [parameter]: "", after: "" })}>
          {labelOf(parameter, value)} ×
        </a>
      ))}
    </div>
  );
}

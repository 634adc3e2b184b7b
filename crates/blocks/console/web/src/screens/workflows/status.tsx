// An instance of a workflow as the API describes it, and the pieces that show its state, error and tags.
import { type Query, route } from "../../api";
import type { WorkflowFailure } from "../../messages";
import { Badge, Notice, type Tone } from "../../parts";
import { link } from "../../place";

export type Wait = { kind: string; name?: string; attempt?: number; state?: string; until?: string };
export type Instance = {
  instanceID: string;
  workflowName: string;
  runtimeStatus: string;
  createdAt: string;
  lastUpdatedAt: string;
  properties?: Record<string, string>;
  waitsFor?: Wait[];
  traceID?: string;
  isSaga?: boolean;
  isFunction?: boolean;
  parent?: { instanceID: string; appID: string };
  tags?: Record<string, string>;
  error?: WorkflowFailure | null;
};
/** What a saga says of a compensation or a step after its pivot that fails. */
type Trouble = { step?: string; cause?: string; isPivot?: boolean; needsOperator?: boolean };

/** The path of an instance names a component, which the runtime ignores. */
const COMPONENT = "outrigger";
export const TONES: Record<string, Tone> = {
  COMPLETED: "good",
  FAILED: "bad",
  RUNNING: "busy",
  SUSPENDED: "warn",
  STALLED: "bad",
};

export const instanceRoute = (app: string, id: string, segments: string[] = [], query?: Query) =>
  route(app, ["workflows", COMPONENT, id, ...segments], query);
export const hasEnded = (it: Pick<Instance, "runtimeStatus">) =>
  ["COMPLETED", "FAILED", "TERMINATED", "CANCELED"].includes(it.runtimeStatus);
export const property = (it: Instance, name: string) =>
  Object.entries(it.properties ?? {}).find(([key]) => key.endsWith(`.workflow.${name}`))?.[1];
export const troubleOf = (it: Instance): Trouble => JSON.parse((it.isSaga && property(it, "custom_status")) || "{}");
export const errorText = ({ type, step, message }: WorkflowFailure) =>
  `${type}${step ? ` in ${step}` : ""}: ${message}`;

export const Status = ({ of }: { of: Pick<Instance, "runtimeStatus"> }) => (
  <Badge tone={TONES[of.runtimeStatus] ?? "plain"}>{of.runtimeStatus.toLowerCase()}</Badge>
);

export const InstanceLink = ({ app, id }: { app: string; id: string }) => (
  <a class="strong" href={link("workflow", { app, id })}>
    {id}
  </a>
);

/** Each tag leads to the instances that have it. */
export const Tags = ({ app, tags }: { app: string; tags?: Record<string, string> }) => (
  <div class="tags">
    {Object.entries(tags ?? {}).map(([name, value]) => {
      const text = `${name}=${value}`;
      // A link cannot hold an empty value.
      const href = value ? link("workflows", { app, [`tag.${name}`]: value }) : undefined;
      return (
        <a class="badge plain" title={text} href={href}>
          {text}
        </a>
      );
    })}
  </div>
);

/** Why a search may have missed instances, such as a store that is down. */
export function Warnings({ of }: { of?: { warnings?: string[] } }) {
  return (
    <>
      {of?.warnings?.map((it) => (
        <Notice key={it} tone="warn">
          Warning: {it}.
        </Notice>
      ))}
    </>
  );
}

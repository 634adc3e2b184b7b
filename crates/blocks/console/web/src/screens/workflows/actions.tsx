// What an operator can do to one instance, and to one of its steps.
import { Action, type Field, jsonIn } from "../../action";
import { getExactly, post, route } from "../../api";
import type { Retried } from "../../messages";
import { go, link, useOperator } from "../../place";
import type { Step } from "../../steps";
import { count, counted } from "../../words";
import { hasEnded, type Instance, instanceRoute, troubleOf } from "./status";

type Subject = { app: string; it: Instance };

const ALONE: Field = { name: "alone", label: "Leave its parent as it is", isCheckbox: true };
const AFTER_RESTORE: Field = {
  name: "afterRestore",
  label: "It comes from a backup. I have made sure that it was not retried after that backup",
  isCheckbox: true,
  isRequired: true,
};
/** The tag that a restore gives to failed instances. */
const RESTORED_TAG = "outrigger.restored.failed";
const RESULT: Field = {
  name: "result",
  label: "The result, as JSON; null if there is none",
  isLong: true,
  isRequired: true,
};

/** Whether it has failed or is paused by an error. A saga has its own actions. */
const canBeRetried = (it: Instance) => !it.isSaga && ["FAILED", "STALLED"].includes(it.runtimeStatus);

/** A button that lets an instance go on, `from` a step if one is given. */
function Retry(
  props: Subject & { label: string; question: string; detail: string; from?: number; hasResult?: boolean },
) {
  const { app, it, from, hasResult, ...words } = props;
  const by = useOperator();
  const run = async ({ result, alone, afterRestore }: Record<string, string>) => {
    // With `ifFailedBy`, only the failure that the operator has seen is retried.
    const body = {
      by,
      from,
      result: hasResult ? jsonIn(result ?? "", "The result") : undefined,
      alone: !!alone,
      afterRestore: !!afterRestore,
      ifFailedBy: it.lastUpdatedAt,
    };
    const { steps, relatives, droppedEvents } = await post<Retried>(instanceRoute(app, it.instanceID, ["retry"]), body);
    const start = steps.length === 1 ? ` from ${steps[0]}` : "";
    const sentences = [
      `${it.instanceID} goes on${hasResult ? " with that result" : start}.`,
      relatives.length > 0 && `The retry includes ${counted(relatives.length, "related instance")}.`,
      droppedEvents > 0 && `Events that were not kept while it was failed: ${count(droppedEvents)}.`,
    ];
    return sentences.filter(Boolean).join(" ");
  };
  return (
    <Action
      {...words}
      fields={[
        ...(hasResult ? [RESULT] : []),
        ...(it.parent && !it.isSaga ? [ALONE] : []),
        ...(it.tags?.[RESTORED_TAG] ? [AFTER_RESTORE] : []),
      ]}
      run={run}
    />
  );
}

function SagaActions({ app, it }: Subject) {
  const [id, { step, isPivot, needsOperator }] = [it.instanceID, troubleOf(it)];
  const order = (verb: string, done: string) => () => post(route(app, ["sagas", id, verb])).then(() => done);
  return (
    <>
      {step && (
        <>
          <Action label="Retry" question={`Try ${step} again?`} run={order("retry", `${step} is tried again.`)} />
          <Action
            label="Skip"
            isDestructive
            question={`Take ${step} as done?`}
            detail="It is not tried again, so do by hand what it would have done."
            run={order("skip", `${step} is skipped.`)}
          />
        </>
      )}
      {needsOperator && (
        <Retry
          app={app}
          it={it}
          hasResult
          label="Give result"
          question={`Take ${step} as done, with this result?`}
          detail="It is not tried again. Later steps see the result as its output."
        />
      )}
      {isPivot && needsOperator ? (
        <Action
          label="Fail"
          isDestructive
          question={`Take ${step} as not done, and compensate the steps before it?`}
          detail="It may have had its effect, so make sure that it has not."
          run={order("fail", `${step} is given up.`)}
        />
      ) : (
        <Action
          label="Compensate"
          isDestructive
          question={`Cancel ${id} and compensate its steps?`}
          run={order("cancel", `${id} is cancelled, unless it passes its pivot first.`)}
        />
      )}
    </>
  );
}

export function Actions({ app, it }: Subject) {
  return (
    <>
      {canBeRetried(it) && (
        <Retry
          app={app}
          it={it}
          label="Retry"
          question={`Let ${it.instanceID} go on?`}
          detail="The steps that have failed run again. Finished steps are not repeated."
        />
      )}
      {!hasEnded(it) && <UnfinishedActions app={app} it={it} />}
    </>
  );
}

function UnfinishedActions({ app, it }: Subject) {
  const id = it.instanceID;
  const act = (segments: string[], body?: unknown) => post(instanceRoute(app, id, segments), body);
  // The API acts on whichever instance has the id, and accepts an action on one that has ended without doing anything.
  const checkOpen = async (...allowed: string[]) => {
    const now = await getExactly<Instance>(instanceRoute(app, id)).catch(() => it);
    if (now.createdAt !== it.createdAt && !allowed.length)
      throw new Error(`${id} is another instance by now. Look at it first.`);
    if (hasEnded(now) && !allowed.includes(now.runtimeStatus))
      throw new Error(`${id} had ended already (${now.runtimeStatus.toLowerCase()}), so this had no effect on it.`);
  };
  const resume = async () => {
    await checkOpen();
    await act(["resume"]);
    return `${id} is resumed.`;
  };
  const halt = (verb: string, status: string) => async () => {
    await checkOpen();
    await act([verb]);
    await checkOpen(status);
    return `${id} is ${status.toLowerCase()}.`;
  };
  const cancel = async () => {
    await checkOpen();
    await act(["cancel"]);
    return it.runtimeStatus === "SUSPENDED"
      ? `${id} is suspended, and will be cancelled when you resume it.`
      : `${id} is being cancelled.`;
  };
  const raise = async ({ name = "", data }: Record<string, string>) => {
    await checkOpen();
    await act(["raiseEvent", name], data?.trim() ? jsonIn(data, "The data") : undefined);
    return `${name} was sent to ${id}.`;
  };
  return (
    <>
      {it.isSaga && <SagaActions app={app} it={it} />}
      <Action
        label="Raise event"
        question={`Send an event to ${id}`}
        run={raise}
        fields={[
          {
            name: "name",
            label: "Name",
            value: it.waitsFor?.findLast((wait) => wait.kind === "event")?.name,
            isRequired: true,
          },
          { name: "data", label: "Data, as JSON", isLong: true },
        ]}
      />
      {it.runtimeStatus === "SUSPENDED" ? (
        <Action label="Resume" question={`Resume ${id}?`} run={resume} />
      ) : (
        <Action
          label="Suspend"
          question={`Suspend ${id}?`}
          detail="It begins no further step until it is resumed."
          run={halt("pause", "SUSPENDED")}
        />
      )}
      {it.isFunction && (
        <Action
          label="Cancel workflow"
          isDestructive
          question={`Cancel ${id} and its child workflows?`}
          detail="Its running steps end first. Then its compensations run."
          run={cancel}
        />
      )}
      <Action
        label="Terminate"
        isDestructive
        question={`Terminate ${id} and its child workflows?`}
        detail={
          it.isFunction
            ? "Its compensations do not run, so it undoes nothing that it has done. To run them, cancel it instead."
            : "Its code does not run again, so it undoes nothing that it has done."
        }
        run={halt("terminate", "TERMINATED")}
      />
    </>
  );
}

export function StepActions({ app, it, step }: Subject & { step: Step }) {
  if (it.isSaga || step.number === undefined) return null;
  const subject = { app, it, from: step.lastNumber };
  const name = `${step.kind} ${step.name}`.trim();
  const later = "The steps that began after its end are discarded, and run again if the code reaches them.";
  const rerun = async ({ input }: Record<string, string>) => {
    const body = { event: step.number, input: input?.trim() ? jsonIn(input, "The input") : undefined };
    const copy = await post<Instance>(instanceRoute(app, it.instanceID, ["rerun"]), body);
    go(link("workflow", { app, id: copy.instanceID }));
    return `The copy ${copy.instanceID} has started.`;
  };
  return (
    <>
      {canBeRetried(it) && (
        <Retry
          {...subject}
          label="Retry from here"
          question={`Let ${it.instanceID} go on from ${name}?`}
          detail={`This step runs again, with its effects. ${later}`}
        />
      )}
      {canBeRetried(it) && ["activity", "child"].includes(step.kind) && (
        <Retry
          {...subject}
          hasResult
          label="Give result"
          question={`Give ${name} its result, and let ${it.instanceID} go on?`}
          detail={`This step does not run again, so do by hand what it would have done. ${later}`}
        />
      )}
      {hasEnded(it) && (
        <Action
          label="Rerun from here"
          question={`Start a copy of ${it.instanceID} from ${name}?`}
          run={rerun}
          detail="This step and all later ones run again, with their effects. So do the steps of other branches that had no result when this one began."
          fields={
            step.kind === "activity"
              ? [{ name: "input", label: "Another input, as JSON; leave it empty to keep the input", isLong: true }]
              : []
          }
        />
      )}
    </>
  );
}

// Buttons that change something. Each asks first, says how it went, and is shown only to the role `write`.
import type { ComponentChildren } from "preact";
import { render } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { parseExactly } from "./json";
import { Notice } from "./parts";
import { useRole } from "./place";

export type Field = {
  name: string;
  label: string;
  value?: string;
  isLong?: boolean;
  isRequired?: boolean;
  /** Its value is absent unless it is ticked. */
  isCheckbox?: boolean;
};
type Question = {
  label: string;
  question: string;
  detail?: ComponentChildren;
  isDestructive?: boolean;
  fields?: Field[];
  /** Does it, and returns what to tell the user. */
  run: (values: Record<string, string>) => Promise<string>;
};

/** A question that needs an answer of the runtime first, such as a count. */
type Preparation = {
  /** Returns what replaces the preliminary question. If it fails, there is nothing to confirm. */
  prepare: () => Promise<Pick<Question, "question" | "run">>;
} & Omit<Question, "run">;

/** The JSON that was typed into the field `label`. */
export function jsonIn(text: string, label: string): unknown {
  try {
    return parseExactly(text);
  } catch (cause) {
    if (!(cause instanceof SyntaxError)) throw cause;
    throw new Error(`${label} is not JSON. A text needs double quotes. ${cause.message}`);
  }
}

const messageOf = (cause: unknown) => (cause instanceof Error ? cause.message : String(cause));

/** The dialog lives outside the screen with the question as it was at the click, so that polling cannot change what is confirmed. */
function ask(question: Question | Preparation) {
  const holder = document.body.appendChild(document.createElement("div"));
  const remove = () => {
    render(null, holder);
    holder.remove();
  };
  render(<Dialog {...question} onClosed={remove} />, holder);
}

export function Action(props: Question | Preparation) {
  if (!useRole("write")) return null;
  return (
    <button type="button" class={props.isDestructive ? "destructive" : ""} onClick={() => ask(props)}>
      {props.label}
    </button>
  );
}

function Input({ field, rows }: { field: Field; rows: number }) {
  const { name, isRequired: required, value } = field;
  const shared = { id: `field-${name}`, name, required, defaultValue: value, spellcheck: false };
  if (field.isCheckbox) return <input type="checkbox" id={shared.id} name={name} required={required} />;
  return field.isLong ? <textarea rows={rows} {...shared} /> : <input {...shared} />;
}

function Dialog(props: (Question | Preparation) & { onClosed: () => void }) {
  const dialog = useRef<HTMLDialogElement>(null);
  const [error, setError] = useState("");
  const [isBusy, setBusy] = useState(false);
  const [ready, setReady] = useState<Pick<Question, "question" | "run"> | null>("run" in props ? props : null);
  const fields = props.fields ?? [];
  useEffect(() => {
    dialog.current?.showModal();
    if ("prepare" in props) props.prepare().then(setReady, (cause) => setError(messageOf(cause)));
  }, []);
  const hasNothingToAsk = !ready && !!error;
  // The question belongs to the screen on which it was asked.
  useEffect(() => {
    const mounted = new AbortController();
    if (!isBusy) addEventListener("hashchange", () => dialog.current?.close(), { signal: mounted.signal });
    return () => mounted.abort();
  }, [isBusy]);
  const submit = async (event: SubmitEvent) => {
    event.preventDefault();
    if (isBusy || !ready) return;
    setBusy(true);
    try {
      const values = Object.fromEntries(new FormData(event.target as HTMLFormElement)) as Record<string, string>;
      dispatchEvent(new CustomEvent("done", { detail: await ready.run(values) }));
      dialog.current?.close();
    } catch (cause) {
      setError(messageOf(cause));
      setBusy(false);
    }
  };
  return (
    <dialog
      ref={dialog}
      aria-labelledby="question"
      onClose={props.onClosed}
      onCancel={(event) => isBusy && event.preventDefault()}
    >
      <form onSubmit={submit}>
        <h2 id="question">{hasNothingToAsk ? "Nothing was changed" : (ready ?? props).question}</h2>
        {ready && props.detail && <p>{props.detail}</p>}
        {ready &&
          fields.map((field) => (
            <label for={`field-${field.name}`}>
              {field.label}
              <Input field={field} rows={fields.length > 2 ? 3 : 10} />
            </label>
          ))}
        {error && (
          <Notice tone="bad">
            <span role="alert">{error}</span>
          </Notice>
        )}
        <div class="tools">
          <button type="button" disabled={isBusy} onClick={() => dialog.current?.close()}>
            Cancel
          </button>
          {ready && (
            <button type="submit" disabled={isBusy} class={props.isDestructive ? "primary destructive" : "primary"}>
              {props.label}
            </button>
          )}
        </div>
      </form>
    </dialog>
  );
}

/** Tells how the last action went. */
export function Outcome() {
  const [text, setText] = useState("");
  useEffect(() => {
    let timer = 0;
    addEventListener("done", (event) => {
      setText((event as CustomEvent<string>).detail);
      clearTimeout(timer);
      timer = setTimeout(() => setText(""), 8_000);
    });
  }, []);
  return (
    <div role="status" class="outcome">
      {text}
    </div>
  );
}
